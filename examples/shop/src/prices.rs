//! A cached price. However many callers miss the entry, one of them fills it.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use lockkit::{DistributedLock, LockExt};

use crate::Result;

const PRICE: i64 = 25;
const QUERY_TIME: Duration = Duration::from_millis(100);

/// Stands for a cache that all instances share, and for the slow service behind it.
#[derive(Debug, Default)]
pub(crate) struct Prices {
    cached: OnceLock<i64>,
    queries: AtomicU32,
}

impl Prices {
    pub(crate) async fn get(&self, lock: &dyn DistributedLock) -> Result<i64> {
        let lookup = || async { Ok(self.cached.get().copied()) };
        let fill = |_guard| async {
            let price = self.query().await;
            Ok(*self.cached.get_or_init(|| price))
        };
        lock.single_flight("price:lock:ticket", lookup, fill).await
    }

    async fn query(&self) -> i64 {
        self.queries.fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(QUERY_TIME).await;
        PRICE
    }

    pub(crate) fn queries(&self) -> u32 {
        self.queries.load(Ordering::Relaxed)
    }
}
