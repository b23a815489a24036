//! Helpers for the Sentinel, Cluster and Redlock tests.

use std::future::Future;
use std::time::{Duration, Instant};

use conformance_tests::servers::{Redis, Result};
use lockkit_core::url::ConnectUrl;
use lockkit_core::{EventKind, Events, Guard, LockExt, Request};
use lockkit_redis::RedisLock;

pub(crate) use super::time_limits::{is_strictly_on_time, strictly_within, within};

/// The timeout for anything that a test expects to happen. It is long because sentinels wait six
/// seconds to retry an election after a split vote.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(40);

/// A TTL that outlasts two Sentinel elections.
pub(crate) const TTL: Duration = Duration::from_secs(24);

/// A poll interval so long that an acquisition within [`PROMPTLY`] proves a notification.
pub(crate) const SLOW_POLLS: &str = "poll_min=10s&poll_max=10s";

/// The time limit for anything that should happen immediately, such as a handover.
pub(crate) const PROMPTLY: Duration = Duration::from_secs(1);

pub(crate) fn client_at(url: &str) -> RedisLock {
    RedisLock::from_url(&ConnectUrl::parse(url).unwrap()).unwrap()
}

pub(crate) fn spawn_waiter(
    lock: &RedisLock,
    request: impl Into<Request>,
) -> tokio::task::JoinHandle<Guard> {
    let waiting = lock.acquire(request.into().timeout(TEST_TIMEOUT));
    tokio::spawn(async move { waiting.await.unwrap() })
}

/// Waits for an event that satisfies `predicate`.
pub(crate) async fn wait_for_event(
    events: &mut Events,
    what: &str,
    predicate: impl Fn(&EventKind) -> bool,
) {
    let event = async {
        while let Some(event) = events.recv().await {
            if predicate(&event.kind) {
                return;
            }
        }
        panic!("the client was dropped");
    };
    within(TEST_TIMEOUT, what, event).await;
}

pub(crate) fn renewed(kind: &EventKind) -> bool {
    matches!(kind, EventKind::Renewed)
}

/// Runs `query` with one retry, because a server disconnects its clients when its role changes.
fn retry_once<T>(query: impl Fn() -> Result<T>) -> T {
    query().or_else(|_| query()).unwrap()
}

/// Returns the stored value of a plain lock.
pub(crate) fn stored_value(server: &Redis, key: &str) -> Option<String> {
    let value = retry_once(|| {
        let mut connection = server.connect()?;
        // A cluster node that is importing the slot requires `ASKING`. Standalone servers reject
        // it, which is harmless.
        connection.call(&["ASKING"])?;
        connection.call(&["GET", &format!("lockkit:{key}")])?.checked()
    });
    Some(value.text()).filter(|value| !value.is_empty())
}

/// Returns whether the server stores the claim of `guard`.
pub(crate) fn stores_claim(server: &Redis, guard: &Guard) -> bool {
    let token = guard.token().to_string();
    stored_value(server, guard.key().as_str()).is_some_and(|value| value.starts_with(&token))
}

/// Counts the lockkit channels that have a subscriber.
pub(crate) fn channel_count(server: &Redis) -> usize {
    retry_once(|| server.command(&["PUBSUB", "CHANNELS", "lockkit:*"])).members().len()
}

pub(crate) async fn timed<T>(future: impl Future<Output = T>) -> (T, Duration) {
    let start = Instant::now();
    let result = future.await;
    (result, start.elapsed())
}
