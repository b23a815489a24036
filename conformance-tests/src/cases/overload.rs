//! Callers ask for ten times what the store can serve, and only the excess fails.
//!
//! The store's capacity is that of its proxies, which forward a fixed number of bytes per second.
//! The times keep the proportions of the defaults.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use lockkit_core::{Guard, LeaseKind, LockExt, Request};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::cases::case::case_group;
use crate::fixture::check::{must_acquire, release};
use crate::fixture::context::{Client, Test, close};
use crate::fixture::eventually::eventually;
use crate::fixture::network::Network;
use crate::fixture::timing::stretched;
use crate::servers::Toward;

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "overload";
    excess_acquires_cost_nothing_else [Network];
    excess_waiters_cost_nothing_else [Network ManyClaims];
    burst_on_a_distant_store_is_not_refused [Network Batches];
    excess_acquires_cost_nothing_else_with_default_settings [Network] long;
}

const SCALED_TTL: Duration = Duration::from_secs(9);
const DEFAULT_TTL: Duration = Duration::from_secs(30);

/// How many acquires with their releases the store serves per second.
const CAPACITY: u32 = 40;

/// How many times its capacity the callers ask for.
const EXCESS: u32 = 10;

/// Enough callers to use the whole capacity, and too few to overload the store.
const MODERATE_CALLERS: u32 = 4;

/// A client that holds some locks, in a store of limited capacity.
struct Limited {
    client: Client,
    network: Network,
    ttl: Duration,
    held: Vec<Guard>,
    prefix: String,
    calls: AtomicU32,
    grants: AtomicU32,
}

impl Limited {
    async fn connect(t: &Test, ttl: Duration) -> Arc<Self> {
        let millis = ttl.as_millis();
        let parameters = format!("ttl={millis}ms&op_timeout={}ms", millis / 15);
        let (client, network) = t.proxied_client_with(&parameters).await;
        let mut held = Vec::new();
        for label in ["a", "b"] {
            held.push(must_acquire(&*client, Request::new(t.key(label)).timeout(ttl)).await);
        }
        let prefix = t.key("free");
        let calls = AtomicU32::new(0);
        let grants = AtomicU32::new(0);
        Arc::new(Self { client, network, ttl, held, prefix, calls, grants })
    }

    /// Limits the proxies to the traffic of [`CAPACITY`] calls.
    async fn limit_capacity(&self) {
        const SAMPLES: u32 = 20;
        self.call().await;
        let before = self.network.most_request_bytes();
        for _ in 0..SAMPLES {
            self.call().await;
        }
        let bytes = self.network.most_request_bytes() - before;
        let per_second = bytes * u64::from(CAPACITY) / u64::from(SAMPLES);
        self.network.each(|proxy| proxy.limit_requests(per_second));
    }

    /// Acquires and releases a new key. Returns whether it was granted.
    async fn call(&self) -> bool {
        let key = format!("{}{:05}", self.prefix, self.calls.fetch_add(1, Ordering::Relaxed));
        match self.client.acquire(Request::new(key).timeout(self.ttl / 6)).await {
            Ok(guard) => {
                self.grants.fetch_add(1, Ordering::Relaxed);
                // A release that outlasts `op_timeout` completes in the background.
                let _ = guard.release().await;
                true
            }
            Err(error) => {
                assert!(error.is_retryable() && !error.is_busy(), "a free key failed: {error}");
                false
            }
        }
    }

    /// Returns the grants per second of a few callers, and how many of their calls failed.
    async fn moderate_load(self: &Arc<Self>) -> (f64, u32) {
        let started = Instant::now();
        let grants_before = self.grants();
        let mut callers = JoinSet::new();
        for _ in 0..MODERATE_CALLERS {
            let this = Arc::clone(self);
            callers.spawn(async move {
                let mut failures = 0;
                while started.elapsed() < this.ttl / 4 {
                    failures += u32::from(!this.call().await);
                }
                failures
            });
        }
        let failures = callers.join_all().await.into_iter().sum();
        (f64::from(self.grants() - grants_before) / started.elapsed().as_secs_f64(), failures)
    }

    fn grants(&self) -> u32 {
        self.grants.load(Ordering::Relaxed)
    }

    fn assert_keeps_its_locks(&self) {
        for guard in &self.held {
            assert!(guard.is_held(), "the overload cost a held lock: {:?}", guard.loss());
        }
    }

    async fn finish(&self) {
        self.network.each(|proxy| proxy.limit_requests(0));
        for guard in &self.held {
            release(guard).await;
        }
        assert!(close(&self.client).await, "the client did not close");
    }
}

/// The most connections to one server, including short-lived ones, by the backend's page.
fn documented_connections(t: &Test) -> Option<usize> {
    let capabilities = t.capabilities();
    let sessions = if capabilities.lease == LeaseKind::Connection { 8 } else { 0 };
    match capabilities.name {
        "postgres" | "mysql" => Some(13 + sessions),
        "k8s" => Some(40),
        "redis" | "redlock" | "etcd" | "zookeeper" => Some(6),
        _ => None,
    }
}

async fn excess_acquires_cost_nothing_else(t: Test) {
    check_excess_acquires(&t, stretched(SCALED_TTL)).await;
}

async fn excess_acquires_cost_nothing_else_with_default_settings(t: Test) {
    check_excess_acquires(&t, DEFAULT_TTL).await;
}

async fn check_excess_acquires(t: &Test, ttl: Duration) {
    let store = Limited::connect(t, ttl).await;
    store.limit_capacity().await;
    let (peak, _) = store.moderate_load().await;

    // Callers arrive at a fixed rate, however long the earlier ones take.
    let started = Instant::now();
    let interval = Duration::from_secs(1) / (CAPACITY * EXCESS);
    let mut callers = JoinSet::new();
    let mut arrival = started;
    let mut at_halftime = None;
    let mut most_connections = 0;
    let mut most_cleanups = 0;
    while arrival < started + ttl {
        sleep_until(arrival).await;
        for _ in 0..EXCESS {
            let store = Arc::clone(&store);
            callers.spawn(async move { store.call().await });
            arrival += interval;
        }
        if arrival >= started + ttl / 2 {
            at_halftime.get_or_insert((Instant::now(), store.grants()));
            most_cleanups = most_cleanups.max(store.client.core().cleaning_up());
        }
        most_connections = most_connections.max(store.network.most_connections());
    }
    let (halftime, earlier_grants) = at_halftime.expect("the load has a second half");
    let rate = f64::from(store.grants() - earlier_grants) / halftime.elapsed().as_secs_f64();
    let ended = Instant::now();

    store.assert_keeps_its_locks();
    assert!(rate >= peak * 0.8, "{rate:.0} grants per second, after a peak of {peak:.0}");
    let limit = documented_connections(t).unwrap_or(usize::MAX);
    assert!(most_connections <= limit, "{most_connections} connections to one server");
    // A claim that outlives its call is the only memory that could grow.
    let calls_per_second = (CAPACITY * EXCESS) as usize;
    assert!(most_cleanups < calls_per_second, "{most_cleanups} claims were being cleaned up");

    let granted = callers.join_all().await;
    assert!(granted.contains(&false), "the store was not overloaded");
    let core = store.client.core();
    let is_idle = || core.cleaning_up() == 0 && core.waiting() == 0;
    eventually((ttl / 2).saturating_sub(ended.elapsed()), "the backlog ends", is_idle).await;
    let (rate, failures) = store.moderate_load().await;
    assert_eq!(failures, 0, "calls failed after the overload");
    assert!(rate >= peak * 0.8, "{rate:.0} grants per second afterwards, and {peak:.0} before");
    store.assert_keeps_its_locks();
    store.finish().await;
}

/// The first attempts and the polls of many waiters exceed the capacity.
async fn excess_waiters_cost_nothing_else(t: Test) {
    const WAITERS: usize = 300;
    let ttl = stretched(SCALED_TTL);
    let holder = t.client().await;
    let store = Limited::connect(&t, ttl).await;
    let mut busy = Vec::new();
    for number in 0..WAITERS {
        let request = t.request(&t.key(&number.to_string())).ttl(t.long_ttl());
        busy.push(must_acquire(&*holder, request).await);
    }
    store.limit_capacity().await;

    let mut waiters = JoinSet::new();
    for guard in &busy {
        waiters.spawn(store.client.acquire(Request::new(guard.key().as_str()).timeout(ttl * 10)));
        sleep(ttl / 3000).await;
    }
    sleep(ttl / 2).await;
    let started = Instant::now();
    while started.elapsed() < ttl / 2 {
        let request = Request::new(t.key("free")).timeout(ttl / 3);
        let guard = store.client.acquire(request).await.expect("waiters blocked a free key");
        drop(guard);
        sleep(ttl / 20).await;
    }
    store.assert_keeps_its_locks();

    store.network.each(|proxy| proxy.limit_requests(0));
    waiters.shutdown().await;
    for guard in &busy {
        release(guard).await;
    }
    store.finish().await;
}

/// A long round trip is no sign of overload.
async fn burst_on_a_distant_store_is_not_refused(t: Test) {
    const CALLERS: u32 = 600;
    let store = Limited::connect(&t, DEFAULT_TTL).await;
    store.network.each(|proxy| proxy.delay(Toward::Client, Duration::from_millis(200)));
    let mut callers = JoinSet::new();
    for _ in 0..CALLERS {
        let store = Arc::clone(&store);
        callers.spawn(async move { store.call().await });
    }
    callers.join_all().await;
    assert_eq!(store.grants(), CALLERS, "a healthy store did not serve every caller");
    store.finish().await;
}
