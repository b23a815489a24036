//! The lock clients used by every demonstration.

use std::sync::Arc;
use std::time::Duration;

use lockkit::{DistributedLock, Request, Result, connect};

/// Two clients of one store, representing two instances of a service.
pub(crate) struct Clients {
    pub(crate) one: Arc<dyn DistributedLock>,
    pub(crate) two: Arc<dyn DistributedLock>,
    /// Short enough for a quick demonstration, but longer than a typical scheduling stall.
    ttl: Duration,
}

impl Clients {
    pub(crate) async fn new(url: &str) -> Result<Self> {
        let one = connect(url).await?;
        let two = connect(url).await?;
        let ttl = one.core().capabilities().smallest_ttl.max(Duration::from_secs(1));
        Ok(Self { one, two, ttl })
    }

    pub(crate) fn ttl(&self) -> Duration {
        self.ttl
    }

    /// Creates a `Request` with the short TTL and a timeout long enough for another holder's lock
    /// to expire.
    pub(crate) fn request(&self, key: &str) -> Request {
        Request::new(key).ttl(self.ttl).timeout(self.ttl * 10 + Duration::from_secs(5))
    }
}
