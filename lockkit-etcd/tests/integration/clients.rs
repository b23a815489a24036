//! Helpers for creating clients and checking the state of a server.

use std::net::SocketAddr;
use std::time::Duration;

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::servers::{Etcd, Framing, Proxy};
use lockkit_core::url::ConnectUrl;
use lockkit_core::{DistributedLock, Guard, LockExt, Request};
use lockkit_etcd::EtcdLock;

pub(crate) const PREFIX: &str = "t:";

/// The timeout for a step whose latency is not the subject of the test.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Names that encoding would change.
pub(crate) const RAW_NAMES: [&str; 6] =
    ["/locks/orders/42", "order:{42}", "user@example.com", "订单:1", "night ly", "/my-lock/"];

/// Starts a server, and a fault-injecting proxy in front of it.
pub(crate) fn proxied_server() -> (Etcd, Proxy) {
    let etcd = Etcd::start().unwrap();
    let proxy = Proxy::start_framed(etcd.address(), Framing::Raw).unwrap();
    (etcd, proxy)
}

pub(crate) fn client(servers: &[SocketAddr], params: &str) -> EtcdLock {
    let servers: Vec<_> = servers.iter().map(ToString::to_string).collect();
    let url = format!("etcd://{}?prefix={PREFIX}&{params}", servers.join(","));
    EtcdLock::from_url(&ConnectUrl::parse(&url).unwrap()).unwrap()
}

pub(crate) fn unprefixed_client(server: &Etcd, params: &str) -> EtcdLock {
    let url = format!("etcd://{}?prefix=&{params}", server.address());
    EtcdLock::from_url(&ConnectUrl::parse(&url).unwrap()).unwrap()
}

/// Acquires a lock, and panics on failure.
pub(crate) async fn must_acquire(lock: &EtcdLock, request: impl Into<Request>) -> Guard {
    lock.acquire(request).await.unwrap()
}

/// Part of the warning that the installed etcd may cause.
pub(crate) const OLD_VERSION: &str = "revoke live leases";

pub(crate) fn has_warning(lock: &EtcdLock, text: &str) -> bool {
    lock.core().warnings().iter().any(|warning| warning.contains(text))
}

/// Waits until the server has no keys and no leases.
pub(crate) async fn wait_until_empty(server: &Etcd) {
    let nothing = || server.keys("").unwrap().is_empty() && server.leases().unwrap().is_empty();
    eventually(Strict(Duration::from_secs(3)), "all keys and leases are removed", nothing).await;
}
