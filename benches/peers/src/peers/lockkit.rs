//! The adapter for lockkit, on any backend.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use lockkit::{DistributedLock, LockExt, Request};

use crate::worker::{ACQUIRE_TIMEOUT, Cycle, Locker};

pub struct Lockkit {
    lock: Arc<dyn DistributedLock>,
    ttl: Duration,
}

impl Lockkit {
    pub async fn new(url: &str, ttl: Duration) -> Self {
        Self { lock: lockkit::connect(url).await.expect("failed to connect"), ttl }
    }
}

/// Returns the version of the server at `url`.
pub async fn version(url: &str) -> String {
    let lock = lockkit::connect(url).await.expect("failed to connect");
    let servers = lock.administer().servers().await.unwrap_or_default();
    servers.into_iter().find_map(|server| server.version).unwrap_or_default()
}

#[async_trait]
impl Locker for Lockkit {
    async fn cycle(&self, cycle: &mut Cycle) -> bool {
        let request = Request::new(cycle.key.as_str()).ttl(self.ttl).timeout(ACQUIRE_TIMEOUT);
        let Ok(guard) = self.lock.acquire(request).await else { return false };
        cycle.hold(guard.fence()).await;
        guard.release().await.is_ok()
    }
}
