//! How many round trips a connected client needs for several keys, and for a job.

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use conformance_tests::servers::{Etcd, MariaDb, Postgres, Redis, Zookeeper};
use lockkit::{Error, JobOutcome, LockExt, Request};

use super::LATENCIES;
use super::counter::Counter;

const ROUNDS: RangeInclusive<u32> = 3..=6;
const KEYS: usize = 100;
const TIMEOUT: Duration = Duration::from_secs(120);

/// Between two runs of a job, a client is idle for so long that it may check its connections.
const IDLE: Duration = Duration::from_millis(1100);

const NAMES: [&str; 6] = [
    "all of 100",
    "releasing 100",
    "any of 100, one free",
    "any of 10, none free",
    "once_per, due",
    "holders of 100",
];
const LIMITS: [u32; 6] = [4, 2, 5, 4, 5, 2];

fn requests(count: usize, timeout: Duration) -> impl Iterator<Item = Request> {
    (0..count).map(move |number| Request::new(format!("key:{number}")).timeout(timeout))
}

async fn count<T>(counter: &Counter, call: impl Future<Output = T>) -> (u32, T) {
    let before = counter.now();
    let output = call.await;
    (counter.now() - before, output)
}

/// Returns the lowest counts of a few rounds. The first ones also open connections, prepare statements
/// and create nodes.
async fn measure(url: &str, server: SocketAddr, latency: Duration, limits: [u32; 6]) -> [u32; 6] {
    let counter = &Counter::start(url, server, latency);
    let lock = lockkit::connect(&counter.url).await.unwrap();
    let rival = lockkit::connect(url).await.unwrap();
    let job = || lock.once_per("job", latency * 30, |_| async { Ok::<_, Error>(()) });
    let mut lowest = [u32::MAX; 6];
    for round in 1..=*ROUNDS.end() {
        let (all, guards) = count(counter, lock.all(requests(KEYS, TIMEOUT))).await;
        let (release, released) = count(counter, guards.as_ref().unwrap().release()).await;
        released.unwrap();

        let held = rival.all(requests(KEYS - 1, TIMEOUT)).await.unwrap();
        let (one_free, guard) = count(counter, lock.any(requests(KEYS, TIMEOUT))).await;
        guard.unwrap().release().await.unwrap();
        let (none_free, refusal) = count(counter, lock.any(requests(10, Duration::ZERO))).await;
        assert!(refusal.unwrap_err().is_busy());
        let keys: Vec<_> = held.iter().map(|guard| guard.key().clone()).collect();
        let (holders, found) = count(counter, lock.administer().holders(&keys)).await;
        assert!(found.unwrap().iter().all(Option::is_some));
        held.release().await.unwrap();

        let due = loop {
            tokio::time::sleep(IDLE).await;
            match count(counter, job()).await {
                (due, Ok(JobOutcome::Ran(()))) => break due,
                (_, outcome) => assert!(matches!(outcome, Ok(JobOutcome::AlreadyDone { .. }))),
            }
        };

        for (lowest, count) in
            lowest.iter_mut().zip([all, release, one_free, none_free, due, holders])
        {
            *lowest = count.min(*lowest);
        }
        if ROUNDS.contains(&round) && is_within(lowest, limits) {
            break;
        }
    }
    lock.close(TIMEOUT).await;
    lowest
}

fn is_within(counts: [u32; 6], limits: [u32; 6]) -> bool {
    counts.iter().zip(limits).all(|(count, limit)| (1..=limit).contains(count))
}

async fn check(url: &str, server: SocketAddr, limits: [u32; 6]) {
    let mut counts = [0; 6];
    for latency in LATENCIES {
        counts = measure(url, server, Duration::from_millis(latency), limits).await;
        if is_within(counts, limits) {
            break;
        }
    }
    let named: Vec<_> = NAMES.iter().zip(counts).collect();
    // `--nocapture` shows the counts.
    println!("{url}: {named:?}");
    assert!(is_within(counts, limits), "{named:?} exceeds {limits:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn redis() {
    let server = Redis::start().unwrap();
    check(&format!("redis://{}", server.address()), server.address(), LIMITS).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd() {
    let server = Etcd::start().unwrap();
    check(&format!("etcd://{}", server.address()), server.address(), LIMITS).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn zookeeper() {
    let server = Zookeeper::start().unwrap();
    let limits = LIMITS.map(|limit| limit * 2);
    check(&format!("zk://{}", server.address()), server.address(), limits).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres() {
    let server = Postgres::start().unwrap();
    check(&format!("{}?sslmode=disable", server.url()), server.address(), LIMITS).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb() {
    let server = MariaDb::start().unwrap();
    check(&format!("{}?sslmode=disable", server.url()), server.address(), LIMITS).await;
}
