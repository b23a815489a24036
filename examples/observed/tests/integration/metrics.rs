//! Triggers each kind of lock event and checks the scraped metrics.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, UNIX_EPOCH};

use conformance_tests::eventually;
use conformance_tests::servers::{Redis, RedisBuilder, free_port};
use lockkit::config::Config;
use lockkit::fencing::FenceCheck;
use lockkit::{Error, Event, EventKind, Events, LockExt, Metrics, Request, Which, connect};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// The result of a scrape: each series (name and labels) with its value.
struct Scraped(Vec<(String, f64)>);

impl Scraped {
    async fn from(address: SocketAddr) -> Self {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let request = b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
        stream.write_all(request).await.unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).await.unwrap();
        let series = text.lines().filter(|line| line.starts_with("lockkit_"));
        let series = series.filter_map(|line| line.rsplit_once(' '));
        Self(series.map(|(name, value)| (name.to_owned(), value.parse().unwrap())).collect())
    }

    /// Returns the value of the only `name` series that contains `label`, or 0 if there is none.
    fn value(&self, name: &str, label: &str) -> f64 {
        let wanted = format!("{name}{{");
        let mut found = self
            .0
            .iter()
            .filter(|(series, _)| series.starts_with(&wanted) && series.contains(label));
        let value = found.next().map_or(0.0, |(_, value)| *value);
        assert!(found.next().is_none(), "{name} with {label} matches more than one series");
        value
    }

    /// Returns the metric names, without histogram suffixes.
    fn names(&self) -> BTreeSet<&str> {
        self.0.iter().map(|(series, _)| metric(series)).collect()
    }
}

/// Extracts the metric name at the start of a series or query fragment.
fn metric(series: &str) -> &str {
    let end = series.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let name = &series[..end.unwrap_or(series.len())];
    ["_bucket", "_sum", "_count"].iter().find_map(|part| name.strip_suffix(part)).unwrap_or(name)
}

async fn wait_for_event(events: &mut Events, mut wanted: impl FnMut(&EventKind) -> bool) -> Event {
    let found = async {
        loop {
            let event = events.recv().await.expect("the event stream closed");
            if wanted(&event.kind) {
                return event;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(30), found)
        .await
        .expect("timed out waiting for an event")
}

async fn exporter() -> SocketAddr {
    let address = SocketAddr::from(([127, 0, 0, 1], free_port().unwrap()));
    observed::serve_metrics(address).await.unwrap();
    address
}

#[tokio::test(flavor = "multi_thread")]
async fn every_metric_has_the_expected_value() {
    let address = exporter().await;
    let server: Redis = RedisBuilder::default().start().unwrap();
    let lock = connect(&format!("redis://{}", server.address())).await.unwrap();
    lock.subscribe(Metrics::new());
    let scrape = async || {
        assert!(lock.core().flush_events(Duration::from_secs(30)).await);
        Scraped::from(address).await
    };

    // A hot key with one holder, one waiter that is cancelled and one that times out.
    let holder = lock.acquire("hot").await.unwrap();
    // Subscribe only now, because a slow first acquire also emits `Waiting`.
    let mut events = lock.core().events();
    let waiter = tokio::spawn(lock.acquire(Request::new("hot").wait_forever()));
    wait_for_event(&mut events, |kind| matches!(kind, EventKind::Waiting)).await;
    let scraped = scrape().await;
    assert_eq!(scraped.value("lockkit_held", "redis"), 1.0);
    assert_eq!(scraped.value("lockkit_waiting", "redis"), 1.0);
    // Failure counters must start at zero, or Prometheus misses their first increment.
    let series =
        ["expired_total{", "release_mismatch_total{", "lost_total{", "unavailable_seconds_total{"];
    for series in series {
        let name = format!("lockkit_{series}");
        assert!(scraped.0.iter().any(|(s, value)| s.starts_with(&name) && *value == 0.0), "{name}");
    }
    waiter.abort();
    assert!(waiter.await.unwrap_err().is_cancelled());
    let timed_out = lock.acquire(Request::new("hot").timeout(Duration::from_secs(1))).await;
    assert!(matches!(timed_out, Err(Error::NotAcquired(_))));
    holder.release().await.unwrap();
    let scraped = scrape().await;
    assert_eq!(scraped.value("lockkit_acquire_failed_total", "timeout"), 1.0);
    assert_eq!(scraped.value("lockkit_acquire_failed_total", "cancelled"), 1.0);
    assert_eq!(scraped.value("lockkit_wait_seconds_count", "redis"), 3.0);
    assert_eq!(scraped.value("lockkit_hold_seconds_count", "redis"), 1.0);
    assert_eq!(scraped.value("lockkit_held", "redis"), 0.0);
    assert_eq!(scraped.value("lockkit_waiting", "redis"), 0.0);

    // A claim that expires.
    let ttl = Duration::from_millis(600);
    let short = Request::new("short").ttl(ttl).op_timeout(ttl).renew(false);
    lock.acquire(short).await.unwrap().lost().await;
    wait_for_event(&mut events, |kind| matches!(kind, EventKind::Lost { .. })).await;
    // A claim that is renewed and then released.
    let guard = lock.acquire(Request::new("long").ttl(Duration::from_secs(3))).await.unwrap();
    wait_for_event(&mut events, |kind| matches!(kind, EventKind::Renewed)).await;
    guard.release().await.unwrap();
    let mut renewed = 1.0;
    wait_for_event(&mut events, |kind| {
        renewed += f64::from(u8::from(matches!(kind, EventKind::Renewed)));
        matches!(kind, EventKind::Released { .. })
    })
    .await;
    // A claim that is force-released.
    let taken = lock.acquire("taken").await.unwrap();
    assert!(lock.force_release(taken.key(), Which::Whoever).await.unwrap());
    assert!(matches!(taken.release().await, Err(Error::Lost(_))));
    let scraped = scrape().await;
    assert_eq!(scraped.value("lockkit_expired_total", "redis"), 1.0);
    assert_eq!(scraped.value("lockkit_lost_total", "expired"), 1.0);
    assert_eq!(scraped.value("lockkit_renewals_total", "\"ok\""), renewed);
    assert_eq!(scraped.value("lockkit_release_mismatch_total", "redis"), 1.0);

    // A claim whose fencing token the resource rejects.
    let stale = lock.acquire("stale").await.unwrap();
    let check = FenceCheck::new(&stale).unwrap();
    check.verify(check.token() + 1).unwrap_err();
    let scraped = scrape().await;
    assert_eq!(scraped.value("lockkit_lost_total", "overtaken"), 1.0);
    assert_eq!(scraped.value("lockkit_held", "redis"), 0.0);

    // A job that fails, succeeds and is then done.
    let day = Duration::from_hours(24);
    let fail = |_guard| async { Err::<(), _>(Error::permission("deliberate failure")) };
    lock.once_per("report", day, fail).await.unwrap_err();
    for _ in 0..2 {
        let _ = lock.once_per("report", day, |_guard| async { Ok::<_, Error>(()) }).await.unwrap();
    }
    let scraped = scrape().await;
    for outcome in ["failed", "succeeded", "already_done"] {
        assert_eq!(scraped.value("lockkit_job_calls_total", outcome), 1.0, "{outcome}");
    }
    let job = &lock.jobs("").await.unwrap()[0];
    for (name, time) in [("last_success", job.last_success), ("next_due", job.next_due)] {
        let seconds = time.unwrap().duration_since(UNIX_EPOCH).unwrap().as_secs_f64();
        let gauge = scraped.value(&format!("lockkit_job_{name}_timestamp_seconds"), "report");
        assert!((gauge - seconds).abs() < 0.001, "{name} is {gauge}, not {seconds}");
    }

    // An outage: the counter grows while it lasts and equals its duration after recovery.
    let short_timeout = |key: &str| Request::new(key).op_timeout(Duration::from_millis(300));
    let kept = lock.acquire(short_timeout("kept").ttl(Duration::from_secs(6))).await.unwrap();
    server.process().stop().unwrap();
    while scrape().await.value("lockkit_unavailable_seconds_total", "redis") < 1.0 {
        assert!(matches!(
            lock.try_acquire(short_timeout("other")).await,
            Err(Error::Unavailable(_))
        ));
    }
    wait_for_event(&mut events, |kind| matches!(kind, EventKind::RenewalFailed { .. })).await;
    server.process().resume().unwrap();
    let recovery =
        wait_for_event(&mut events, |kind| matches!(kind, EventKind::Available { .. })).await;
    let EventKind::Available { after } = recovery.kind else { unreachable!("filtered above") };
    let scraped = scrape().await;
    let downtime = scraped.value("lockkit_unavailable_seconds_total", "redis");
    assert_eq!(downtime, f64::from(u32::try_from(after.as_secs()).unwrap()));
    assert!(scraped.value("lockkit_renewals_total", "\"failed\"") >= 1.0);
    drop(kept);

    // An overload: more callers than the client sends to a store that does not respond.
    server.process().stop().unwrap();
    let mut callers = JoinSet::new();
    for n in 0..1000 {
        callers.spawn(lock.acquire(Request::new(format!("burst:{n}")).wait_forever()));
    }
    let is_backlog = |kind: &EventKind| matches!(kind, EventKind::Backlog { queued: 1.., .. });
    wait_for_event(&mut lock.core().events(), is_backlog).await;
    assert!(scrape().await.value("lockkit_queued_requests", "redis") > 0.0);
    callers.shutdown().await;
    server.process().resume().unwrap();
    let has_ended = async || scrape().await.value("lockkit_queued_requests", "redis") == 0.0;
    eventually(Duration::from_secs(30), "the queue is empty", has_ended).await;
    let scraped = scrape().await;
    assert!(scraped.value("lockkit_requests_not_sent_total", "redis") > 0.0);

    // The number of series does not grow with the number of keys.
    for n in 0..500 {
        lock.acquire(format!("name:{n}")).await.unwrap().release().await.unwrap();
    }
    assert_eq!(scrape().await.0.len(), scraped.0.len());

    // Named locks have their own series, and a pool that has a free key does not fail.
    let text = "[lock.cache]\nurl = 'memory:metrics'\n[lock.stock]\nurl = 'memory:metrics'";
    let config = Config::parse(text, []).unwrap();
    let pool = || (0..20).map(|n| Request::new(format!("seat:{n}")).timeout(Duration::ZERO));
    let mut seats = Vec::new();
    for (name, calls) in [("cache", 20), ("stock", 1)] {
        let named = config.connect(name).await.unwrap();
        named.subscribe(Metrics::new());
        for _ in 0..calls {
            seats.push(named.any(pool()).await);
        }
        assert!(named.core().flush_events(Duration::from_secs(30)).await);
    }
    let named = scrape().await;
    assert_eq!(named.value("lockkit_held", "lock=\"cache\""), 20.0);
    assert_eq!(named.value("lockkit_acquire_failed_total", "lock=\"cache\""), 0.0);
    assert_eq!(named.value("lockkit_acquire_failed_total", "lock=\"stock\""), 1.0);

    // The dashboard and the alert rules use exactly the exported metrics.
    let names = scraped.names();
    assert_eq!(names.len(), 16, "{names:?}");
    for (file, text) in [
        ("dashboard.json", include_str!("../../dashboard.json")),
        ("alerts.yaml", include_str!("../../alerts.yaml")),
    ] {
        let referenced: BTreeSet<_> =
            text.match_indices("lockkit_").map(|(at, _)| metric(&text[at..])).collect();
        assert_eq!(referenced, names, "{file}");
    }
    let _: serde_json::Value = serde_json::from_str(include_str!("../../dashboard.json")).unwrap();
}
