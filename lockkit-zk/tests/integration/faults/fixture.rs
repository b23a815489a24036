//! Shared test helpers: a server, clients, and inspection of stored nodes.

use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::Duration;

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::servers::Zookeeper;
use futures_util::future::join_all;
use lockkit_core::url::ConnectUrl;
use lockkit_core::{
    Attempt, Claim, Contender, Deadline, DistributedLock, Guard, Key, LockExt, Mode, Renewal,
    Request, Stage,
};
use lockkit_zk::ZkLock;

/// The timeout for anything that is expected to happen.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// Makes polls so rare that a prompt grant must have come from a notification.
pub(crate) const RARE_POLLS: &str = "ttl=9s&poll_min=60s&poll_max=60s";

/// Timeouts that a busy machine does not exceed, for tests whose subject is not timing.
pub(crate) const LONG_TIMEOUTS: &str = "op_timeout=9s&connect_timeout=5s";

/// The server shared by all tests that neither stop it nor read its counters.
pub(crate) fn server() -> &'static Zookeeper {
    static SERVER: OnceLock<Zookeeper> = OnceLock::new();
    SERVER.get_or_init(|| Zookeeper::start().unwrap())
}

/// A client that stores each lock at `/KEY`.
pub(crate) fn client(servers: &[SocketAddr], params: &str) -> ZkLock {
    let servers: Vec<_> = servers.iter().map(ToString::to_string).collect();
    open(&format!("zk://{}?prefix=&{params}", servers.join(",")))
}

pub(crate) fn open(url: &str) -> ZkLock {
    ZkLock::from_url(&ConnectUrl::parse(url).unwrap()).unwrap()
}

pub(crate) fn waiting_request(key: &str) -> Request {
    Request::new(key).timeout(TIMEOUT)
}

/// Acquires a lock, and panics if that takes longer than [`TIMEOUT`].
pub(crate) async fn must_acquire(lock: &ZkLock, request: impl Into<Request>) -> Guard {
    lock.acquire(request.into().timeout(TIMEOUT)).await.unwrap()
}

/// An exclusive claim that sends only the requests that the test triggers.
pub(crate) fn contender(lock: &ZkLock, key: &str) -> Box<dyn Contender> {
    lock.contend(Claim::new(Key::new(key).unwrap(), Mode::Exclusive, lock.core().settings().ttl))
}

/// A [`contender`] that holds `key`.
pub(crate) async fn holding(lock: &ZkLock, key: &str) -> Box<dyn Contender> {
    let mut holder = contender(lock, key);
    let attempt = holder.attempt(Stage::First, Deadline::after(TIMEOUT)).await.unwrap();
    assert!(matches!(attempt, Attempt::Granted { .. }), "{attempt:?}");
    holder
}

/// Holds the keys `PREFIX-0`, `PREFIX-1` and so on.
pub(crate) async fn holding_many(
    lock: &ZkLock,
    prefix: &str,
    count: usize,
) -> Vec<Box<dyn Contender>> {
    join_all((0..count).map(async |n| holding(lock, &format!("{prefix}-{n}")).await)).await
}

/// Renews all claims concurrently, and returns whether each was extended.
pub(crate) async fn renew_all(holders: &mut [Box<dyn Contender>]) -> Vec<bool> {
    let renewals =
        join_all(holders.iter_mut().map(|holder| holder.renew(Deadline::after(TIMEOUT)))).await;
    renewals.into_iter().map(|renewal| matches!(renewal.unwrap(), Renewal::Extended(_))).collect()
}

/// The paths of the claim nodes of `key`, in queue order.
pub(crate) fn queue(server: &Zookeeper, key: &str) -> Vec<String> {
    let mut nodes = server.nodes(&format!("/{key}")).unwrap_or_default();
    nodes.sort_unstable_by_key(|node| node[node.len() - 10..].to_owned());
    nodes
}

/// The id of the session that owns the ephemeral node at `path`.
pub(crate) fn session_of(server: &Zookeeper, path: &str) -> i64 {
    let sessions = server.ephemerals().unwrap();
    sessions.into_iter().find(|(_, paths)| paths.iter().any(|p| p == path)).unwrap().0
}

/// Waits until `key` has `count` holders and waiters in total.
pub(crate) async fn wait_for_queue_len(server: &Zookeeper, key: &str, count: usize) {
    eventually(Strict(TIMEOUT), &format!("{count} queued nodes"), || {
        queue(server, key).len() == count
    })
    .await;
}

pub(crate) async fn within<T>(
    limit: Duration,
    expected: &str,
    future: impl Future<Output = T>,
) -> T {
    match tokio::time::timeout(limit, future).await {
        Ok(value) => value,
        Err(_) => panic!("timed out after {limit:?}; expected: {expected}"),
    }
}
