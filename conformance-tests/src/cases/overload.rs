//! Callers ask for ten times what the store can serve, and only the excess fails.
//!
//! The store's capacity is that of its proxies, which forward a fixed number of bytes per second.
//! The times keep the proportions of the defaults.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use lockkit_core::{Guard, LeaseKind, LockExt, Request};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::cases::case::case_group;
use crate::fixture::check::{expect_not_acquired, must_acquire, release};
use crate::fixture::context::{Client, Test, close};
use crate::fixture::eventually::eventually;
use crate::fixture::network::Network;
use crate::servers::Toward;
use crate::util::latency::{is_timing_run, with_grace};

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "overload";
    excess_acquires_cost_nothing_else [Network];
    excess_waiters_cost_nothing_else [Network ManyClaims];
    burst_on_a_distant_store_is_not_refused [Network Batches];
    excess_acquires_cost_nothing_else_with_default_settings [Network] long;
}

const SCALED_TTL: Duration = Duration::from_secs(15);
const DEFAULT_TTL: Duration = Duration::from_secs(30);

/// How many acquires with their releases the store serves per second.
const CAPACITY: u32 = 40;

/// How many times its capacity the callers ask for.
const EXCESS: u32 = 10;

/// Enough callers to use the whole capacity, and too few to overload the store.
const MODERATE_CALLERS: u32 = 4;

/// The counters of a client at one moment.
#[derive(Clone, Copy)]
struct Sample {
    at: Instant,
    grants: u32,
    request_bytes: u64,
}

/// How well a client used the store between two samples.
#[derive(Clone, Copy)]
struct Throughput {
    grants_per_second: f64,
    bytes_per_grant: f64,
}

impl Throughput {
    #[expect(clippy::cast_precision_loss, reason = "the numbers are small")]
    fn between(start: Sample, end: Sample) -> Self {
        let grants = f64::from(end.grants - start.grants);
        Self {
            grants_per_second: grants / (end.at - start.at).as_secs_f64(),
            bytes_per_grant: (end.request_bytes - start.request_bytes) as f64 / grants,
        }
    }

    /// The capacity is a number of bytes, so the bytes per grant show how much of it is wasted, on any
    /// machine. The rate also depends on the processor, so only a timing run demands all of it.
    fn reaches(self, share: f64, peak: Self) -> bool {
        let share_of_rate = if is_timing_run() { share } else { share / 4.0 };
        self.bytes_per_grant * share <= peak.bytes_per_grant
            && self.grants_per_second >= peak.grants_per_second * share_of_rate
    }
}

impl fmt::Display for Throughput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { grants_per_second, bytes_per_grant } = self;
        write!(f, "{grants_per_second:.0} grants per second of {bytes_per_grant:.0} bytes each")
    }
}

/// A client that holds some locks, in a store of limited capacity.
struct Limited {
    client: Client,
    network: Network,
    ttl: Duration,
    held: Vec<Guard>,
    prefix: String,
    label: String,
    calls: AtomicU32,
    grants: AtomicU32,
}

impl Limited {
    async fn connect(t: &Test, ttl: Duration, label_length: usize) -> Arc<Self> {
        let millis = ttl.as_millis();
        let mut parameters = format!("ttl={millis}ms&op_timeout={}ms", millis / 15);
        if matches!(t.capabilities().name, "postgres" | "mysql") {
            // This is the default, which some configurations raise for the sake of other cases.
            parameters.push_str("&pool=8");
        }
        let (client, network) = t.proxied_client_with(&parameters).await;
        let mut held = Vec::new();
        for label in ["a", "b"] {
            held.push(must_acquire(&*client, Request::new(t.key(label)).timeout(ttl)).await);
        }
        let prefix = t.key("free");
        let label = "x".repeat(label_length);
        let calls = AtomicU32::new(0);
        let grants = AtomicU32::new(0);
        Arc::new(Self { client, network, ttl, held, prefix, label, calls, grants })
    }

    /// Limits the proxies to the traffic of `capacity` calls per second.
    async fn limit_capacity(self: &Arc<Self>, capacity: u32) {
        const SAMPLES: u32 = 20;
        // These calls open the connections and prepare the statements.
        self.burst(SAMPLES * 2, self.call_timeout()).await;
        let before = self.network.most_request_bytes();
        for _ in 0..SAMPLES {
            self.call().await;
        }
        let bytes = self.network.most_request_bytes() - before;
        let per_second = bytes * u64::from(capacity) / u64::from(SAMPLES);
        self.network.each(|proxy| proxy.limit_requests(per_second));
    }

    /// Makes `calls` calls at once, and returns how many were granted.
    async fn burst(self: &Arc<Self>, calls: u32, timeout: Duration) -> u32 {
        let mut callers = JoinSet::new();
        for _ in 0..calls {
            let this = Arc::clone(self);
            callers.spawn(async move { this.call_within(timeout).await });
        }
        callers.join_all().await.into_iter().map(u32::from).sum()
    }

    fn call_timeout(&self) -> Duration {
        self.ttl / 6
    }

    /// Acquires and releases a new key. Returns whether it was granted.
    async fn call(&self) -> bool {
        self.call_within(self.call_timeout()).await
    }

    async fn call_within(&self, timeout: Duration) -> bool {
        let key = format!("{}{:05}", self.prefix, self.calls.fetch_add(1, Ordering::Relaxed));
        let request = Request::new(key).label(&self.label).timeout(timeout);
        match self.client.acquire(request).await {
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

    /// Returns the throughput of a few callers, and how many of their calls failed.
    async fn moderate_load(self: &Arc<Self>) -> (Throughput, u32) {
        let start = self.sample();
        let mut callers = JoinSet::new();
        for _ in 0..MODERATE_CALLERS {
            let this = Arc::clone(self);
            callers.spawn(async move {
                let mut failures = 0;
                while start.at.elapsed() < this.ttl / 5 {
                    failures += u32::from(!this.call().await);
                }
                failures
            });
        }
        let failures = callers.join_all().await.into_iter().sum();
        (Throughput::between(start, self.sample()), failures)
    }

    fn sample(&self) -> Sample {
        let request_bytes = self.network.total_request_bytes();
        Sample { at: Instant::now(), grants: self.grants(), request_bytes }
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
        // The driver may open a spare connection for each request.
        "k8s" => Some(40 * 2),
        // Each of the three for requests may be checked at the same time.
        "redis" | "redlock" => Some(4 + 3 * 4),
        "etcd" | "zookeeper" => Some(6),
        _ => None,
    }
}

async fn excess_acquires_cost_nothing_else(t: Test) {
    check_excess_acquires(&t, SCALED_TTL).await;
}

async fn excess_acquires_cost_nothing_else_with_default_settings(t: Test) {
    check_excess_acquires(&t, DEFAULT_TTL).await;
}

async fn check_excess_acquires(t: &Test, ttl: Duration) {
    // With a long label, the calls far outweigh periodic work, which the short peak does not include.
    let store = Limited::connect(t, ttl, 250).await;
    store.limit_capacity(CAPACITY).await;
    let (peak, _) = store.moderate_load().await;

    // Callers arrive at a fixed rate, however long the earlier ones take.
    let started = Instant::now();
    let interval = Duration::from_secs(1) / (CAPACITY * EXCESS);
    let mut callers = JoinSet::new();
    let mut arrival = started;
    let mut settled = None;
    let mut most_connections = 0;
    let mut most_cleanups = 0;
    while arrival < started + ttl * 3 / 2 {
        sleep_until(arrival).await;
        for _ in 0..EXCESS {
            let store = Arc::clone(&store);
            callers.spawn(async move { store.call().await });
            arrival += interval;
        }
        // The first callers reach the store before the client knows its capacity.
        if arrival >= started + ttl / 2 {
            settled.get_or_insert_with(|| store.sample());
            most_cleanups = most_cleanups.max(store.client.core().cleaning_up());
        }
        most_connections = most_connections.max(store.network.most_connections());
    }
    let ended = store.sample();
    let overloaded = Throughput::between(settled.expect("the load outlasts its start"), ended);

    store.assert_keeps_its_locks();
    // A migration gives up an attempt that blocks the old store for long, which wastes capacity.
    let share = if t.capabilities().name == "migration" { 0.65 } else { 0.8 };
    assert!(overloaded.reaches(share, peak), "{overloaded}, after a peak of {peak}");
    let limit = documented_connections(t).unwrap_or(usize::MAX);
    assert!(most_connections <= limit, "{most_connections} connections to one server");
    // A claim that outlives its call is the only memory that could grow.
    let calls_per_second = (CAPACITY * EXCESS) as usize;
    assert!(most_cleanups < calls_per_second, "{most_cleanups} claims were being cleaned up");

    let granted = callers.join_all().await;
    assert!(granted.contains(&false), "the store was not overloaded");
    let core = store.client.core();
    let is_idle = || core.cleaning_up() == 0 && core.waiting() == 0;
    eventually(ttl / 2, "the backlog ends", is_idle).await;
    loop {
        let is_last_chance = ended.at.elapsed() >= ttl;
        let (now, failures) = store.moderate_load().await;
        if failures == 0 && now.reaches(0.8, peak) {
            break;
        }
        assert!(!is_last_chance, "{failures} failures and {now} afterwards, and {peak} before");
    }
    store.assert_keeps_its_locks();
    store.finish().await;
}

/// The first attempts and the polls of many waiters exceed the capacity.
async fn excess_waiters_cost_nothing_else(t: Test) {
    const WAITERS: usize = 300;
    let ttl = SCALED_TTL;
    let holder = t.client().await;
    let store = Limited::connect(&t, ttl, 0).await;
    let mut busy = Vec::new();
    for number in 0..WAITERS {
        let request = t.request(&t.key(&number.to_string())).ttl(t.long_ttl());
        busy.push(must_acquire(&*holder, request).await);
    }
    // The first waiter loads scripts, prepares statements and opens connections.
    let first = Request::new(busy[0].key().as_str()).timeout(ttl / 10);
    expect_not_acquired(store.client.acquire(first).await, "waiting for a busy key");
    // An attempt on a busy key costs several times as much as a grant.
    store.limit_capacity(CAPACITY * 3).await;

    let mut waiters = JoinSet::new();
    for guard in &busy {
        waiters.spawn(store.client.acquire(Request::new(guard.key().as_str()).timeout(ttl * 10)));
        sleep(Duration::from_millis(3)).await;
    }
    sleep(ttl / 3).await;
    let started = Instant::now();
    while started.elapsed() < ttl / 3 {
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

/// A long round trip is no sign of overload. Eight acquires at a time would take about 15 s.
async fn burst_on_a_distant_store_is_not_refused(t: Test) {
    const CALLERS: u32 = 600;
    let store = Limited::connect(&t, DEFAULT_TTL, 0).await;
    store.network.each(|proxy| proxy.delay(Toward::Client, Duration::from_millis(200)));
    let timeout = with_grace(Duration::from_secs(5));
    let first = store.burst(CALLERS, timeout).await;
    assert_eq!(first, CALLERS, "a healthy store did not serve every caller of the first burst");
    let second = store.burst(CALLERS, timeout).await;
    assert_eq!(second, CALLERS, "a healthy store did not serve every caller of the second burst");
    store.finish().await;
}
