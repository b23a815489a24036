//! Fault injection on a single server: crashes, pauses, error replies, missing permissions, and
//! dropped or delayed traffic.

mod confirmation;
mod contention;
mod crashes;
mod demotion;
mod detach;
mod disconnects;
mod latency;
mod lifecycle;
mod network;
mod notifications;
mod pauses;
pub(crate) mod permissions;
pub(crate) mod refusals;
mod replicas;
mod scripts;
mod server_errors;
mod stale;

use std::time::{Duration, Instant};

use crate::helpers::digest;
use crate::helpers::single_server::*;
use crate::helpers::{keys, outlast_grace_period};
use conformance_tests::eventually;
use conformance_tests::servers::{Proxy, Redis, Reply, Toward};
use conformance_tests::{is_on_time, stall_time};
use futures_util::future::join_all;
use lockkit_core::{
    Attempt, Claim, Contender, Deadline, DistributedLock, Error, EventKind, Events, Guard, Key,
    LockExt, Mode, Renewal, Request, Stage,
};
use lockkit_redis::RedisLock;
use tokio::task::JoinHandle;

/// A poll interval so long that an acquisition within [`PROMPTLY`] proves a notification.
const SLOW_POLLS: &str = "poll_min=60s&poll_max=60s";

/// A poll interval short enough to add no noticeable delay.
const FAST_POLLS: &str = "poll_min=2ms&poll_max=20ms";

/// The time limit for anything that should happen immediately.
const PROMPTLY: Duration = Duration::from_secs(1);

/// A server behind a proxy.
struct Proxied {
    server: Redis,
    proxy: Proxy,
}

impl Proxied {
    fn start() -> Self {
        Self::new(Redis::start().unwrap())
    }

    fn new(server: Redis) -> Self {
        let proxy = Proxy::start(server.address()).unwrap();
        Self { server, proxy }
    }

    /// Creates a client that connects through the proxy.
    fn client(&self, params: &str) -> RedisLock {
        client_via(&self.proxy, params)
    }
}

fn client_via(proxy: &Proxy, params: &str) -> RedisLock {
    client_at(&format!("redis://{}/0?{params}", proxy.address()))
}

/// Opens the connections for acquisition, release and cleanup, and loads the scripts.
async fn warm_up(lock: &RedisLock) {
    lock.ping().await.unwrap();
    must_acquire(lock, long_lived("warm")).await.release().await.unwrap();
}

/// Acquires a claim that only the test renews.
async fn unrenewed_holder(lock: &RedisLock, key: &str, mode: Mode) -> Box<dyn Contender> {
    let mut holder = lock.contend(Claim::new(Key::new(key).unwrap(), mode, ms(60_000)));
    let attempt = holder.attempt(Stage::Try, Deadline::after(TEST_TIMEOUT)).await.unwrap();
    assert!(matches!(attempt, Attempt::Granted { .. }), "{attempt:?}");
    holder
}

/// Holds several exclusive claims, whose concurrent renewals form a batch if the client allows it.
async fn hold_batch(lock: &RedisLock) -> Vec<Box<dyn Contender>> {
    let mut holders = Vec::new();
    for n in 0..3 {
        holders.push(unrenewed_holder(lock, &format!("batch-{n}"), Mode::Exclusive).await);
    }
    holders
}

/// Renews the claims concurrently, and returns how many were extended.
async fn count_renewed(holders: &mut [Box<dyn Contender>], timeout: Duration) -> usize {
    let renewals =
        join_all(holders.iter_mut().map(|holder| holder.renew(Deadline::after(timeout)))).await;
    renewals.iter().filter(|renewal| matches!(renewal, Ok(Renewal::Extended(_)))).count()
}

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Builds a request with the given `op_timeout` and a TTL that outlasts the test.
fn with_op_timeout(key: &str, op_timeout_ms: u64) -> Request {
    long_lived(key).op_timeout(ms(op_timeout_ms))
}

fn spawn_waiter(lock: &RedisLock, request: Request) -> JoinHandle<Guard> {
    let waiting = lock.acquire(request);
    tokio::spawn(async move { waiting.await.unwrap() })
}

async fn timed<T>(future: impl Future<Output = T>) -> (T, Duration) {
    let start = Instant::now();
    let result = future.await;
    (result, start.elapsed())
}

/// Waits for an event that satisfies `predicate`.
async fn wait_for_event(events: &mut Events, what: &str, predicate: impl Fn(&EventKind) -> bool) {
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

fn renewed(kind: &EventKind) -> bool {
    matches!(kind, EventKind::Renewed)
}

/// Drains the pending events and counts those that satisfy `predicate`.
fn drain_events(events: &mut Events, predicate: impl Fn(&EventKind) -> bool) -> usize {
    std::iter::from_fn(|| events.try_recv()).filter(|event| predicate(&event.kind)).count()
}

/// Returns the stored value of a plain lock.
fn stored_value(server: &Redis, key: &str) -> String {
    run_command(server, &["GET", &format!("lockkit:{key}")]).text()
}

fn is_free(server: &Redis, key: &str) -> bool {
    !exists(server, &format!("lockkit:{key}"))
}

fn stores_claim(server: &Redis, guard: &Guard) -> bool {
    stored_value(server, guard.key().as_str()).starts_with(&guard.token().to_string())
}

/// Waits until the server stores no keys.
async fn wait_until_empty(server: &Redis) {
    let start = Instant::now();
    loop {
        let keys = keys(server);
        if keys.is_empty() {
            return;
        }
        assert!(is_on_time(start.elapsed(), Duration::from_secs(8)), "leaked keys: {keys:?}");
        tokio::time::sleep(ms(5)).await;
    }
}

/// Returns the channels that have a subscriber.
fn channels(server: &Redis) -> Vec<Reply> {
    run_command(server, &["PUBSUB", "CHANNELS"]).members().to_vec()
}

/// Counts the server's connections of the given `CLIENT LIST` type.
fn connections(server: &Redis, kind: &str) -> usize {
    run_command(server, &["CLIENT", "LIST", "TYPE", kind]).text().lines().count()
}

/// Waits until exactly `count` channels have a subscriber.
async fn wait_for_channels(server: &Redis, count: usize) {
    let what = format!("{count} subscribed channels");
    eventually(TEST_TIMEOUT, &what, || channels(server).len() == count).await;
}

/// Waits until the notification channel of `key` has a subscriber.
async fn wait_for_subscription(server: &Redis, key: &str) {
    let suffix = format!("{{lockkit:{key}}}");
    let subscribed = || channels(server).iter().any(|c| c.bytes().ends_with(suffix.as_bytes()));
    eventually(TEST_TIMEOUT, "a subscription for the key", subscribed).await;
}

fn is_unavailable(error: &Error) -> bool {
    matches!(error, Error::Unavailable(_))
}

/// Waits until the client has no waiters and no pending cleanup.
async fn wait_until_idle(lock: &RedisLock) {
    let core = lock.core();
    eventually(TEST_TIMEOUT, "the client becomes idle", || {
        core.waiting() == 0 && core.cleaning_up() == 0
    })
    .await;
}

/// A test case: its name, its URL parameters, and a function that configures the request.
type Case = (&'static str, &'static str, fn(Request) -> Request);

/// A [`Case`] whose function also takes a semaphore limit.
type CaseWithLimit = (&'static str, &'static str, fn(Request, std::num::NonZeroU32) -> Request);
