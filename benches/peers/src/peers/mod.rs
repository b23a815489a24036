//! Adapters for the benchmarked locks. Each library is used as its documentation recommends.

mod etcd;
mod kubernetes;
pub mod lockkit;
mod postgres;
mod redis;
mod zookeeper;

use std::sync::Arc;
use std::time::Duration;

use crate::worker::Locker;

/// Connects a new client of the implementation named `kind`.
pub async fn open(kind: &str, address: &str, ttl: Duration) -> Arc<dyn Locker> {
    match kind {
        "lockkit" => Arc::new(lockkit::Lockkit::new(address, ttl).await),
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
        "kubernetes" => Arc::new(kubernetes::Baseline::new(address, ttl).await),
        "kube-lease-manager" => Arc::new(kubernetes::Managers::new(address, ttl).await),
        _ => panic!("unknown implementation `{kind}`"),
    }
}
