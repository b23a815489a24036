//! The contended lock of the hand-over tests, and helpers to observe its queue.

use std::time::{Duration, Instant};

use conformance_tests::servers::{Etcd, EtcdKey, until};
use lockkit_core::url::ConnectUrl;
use lockkit_core::{Guard, LockExt, Request};
use lockkit_etcd::EtcdLock;

pub(crate) const KEY: &str = "order:lock:1001";

/// The time limit for any expected event.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// The TTL, the poll interval and the request timeout are so long that only notifications cause
/// requests and grants.
pub(crate) fn url(server: &Etcd) -> String {
    format!("etcd://{}?ttl=600s&op_timeout=20s&poll_min=300s&poll_max=300s", server.address())
}

pub(crate) fn client(url: &str) -> EtcdLock {
    EtcdLock::from_url(&ConnectUrl::parse(url).unwrap()).unwrap()
}

pub(crate) async fn acquire(lock: &EtcdLock) -> Guard {
    lock.acquire(Request::new(KEY).wait_forever()).await.unwrap()
}

/// The keys of the holder and the waiters, oldest first.
pub(crate) fn queued_keys(server: &Etcd) -> Vec<EtcdKey> {
    server.keys(format!("lockkit:{KEY}/")).unwrap()
}

/// Waits until there is one holder and `count` waiters, each with a watch.
pub(crate) fn wait_for_waiters(server: &Etcd, count: usize) {
    let waits = || Ok(server.watchers()? == count as u64 && queued_keys(server).len() == count + 1);
    until("the expected number of waiters", TIMEOUT, waits).unwrap();
}

pub(crate) async fn within<T>(what: &str, future: impl Future<Output = T>) -> T {
    let start = Instant::now();
    match tokio::time::timeout(TIMEOUT, future).await {
        Ok(value) => value,
        Err(_) => panic!("timed out after {:?} waiting for {what}", start.elapsed()),
    }
}
