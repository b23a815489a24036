//! Adapters for the benchmarked locks. Each library is used as its documentation recommends, with
//! one client for all tasks.

mod etcd;
pub mod lockkit;
mod postgres;
mod redis;
mod zookeeper;

use std::sync::Arc;
use std::time::Duration;

use crate::worker::Locker;

/// Connects the implementation named `kind`, or returns `None` if the name is unknown.
pub async fn open(kind: &str, address: &str, ttl: Duration) -> Option<Arc<dyn Locker>> {
    Some(match kind {
        "lockkit" => Arc::new(lockkit::Lockkit::new(address, ttl, true).await),
        "lockkit-dropped" => Arc::new(lockkit::Lockkit::new(address, ttl, false).await),
        "redis" => Arc::new(redis::Baseline::new(address, ttl).await),
        "rslock" => Arc::new(redis::Rslock::new(address, ttl)),
        "using" => Arc::new(redis::Using(redis::Rslock::new(address, ttl))),
        "distributed-lock" => Arc::new(redis::DistributedLockCrate::new(address, ttl).await),
        "etcd" => Arc::new(etcd::Baseline::new(address, ttl).await),
        "lock-rpc" => Arc::new(etcd::LockRpc::new(address, ttl).await),
        "zookeeper" => Arc::new(zookeeper::Baseline::new(address, ttl).await),
        "recipe" => Arc::new(zookeeper::Recipe::new(address, ttl).await),
        "postgres" => Arc::new(postgres::Baseline::new(address).await),
        "sqlx" => Arc::new(postgres::Advisory::new(address).await),
        _ => return None,
    })
}
