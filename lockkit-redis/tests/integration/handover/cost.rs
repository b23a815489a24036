//! The number of commands per handover.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use conformance_tests::eventually;
use conformance_tests::servers::{Redis, Reply};
use lockkit_core::{DistributedLock, Key, LockExt};
use lockkit_redis::RedisLock;
use tokio::task::JoinSet;

use super::children::{KEY, Waiters};
use super::counters::{self, CommandCounts};
use super::monitor::Monitor;
use crate::helpers::single_server::*;

/// Returns the commands and time that `count` handovers take among waiters of one client. Each
/// waiter requeues after it releases the lock.
async fn measure_handovers(
    server: &Redis,
    params: &str,
    waiters: usize,
    count: usize,
) -> (CommandCounts, Duration) {
    let holder = client(server, params);
    let lock = client(server, params);
    let guard = must_acquire(&holder, long_lived(KEY)).await;
    let grants = Arc::new(AtomicUsize::new(0));
    let (done, mut finished) = tokio::sync::mpsc::channel(1);
    let mut tasks = JoinSet::new();
    for _ in 0..waiters {
        let lock = lock.clone();
        let grants = Arc::clone(&grants);
        let done = done.clone();
        tasks.spawn(async move {
            loop {
                let guard = lock.acquire(long_lived(KEY).wait_forever()).await.unwrap();
                if grants.fetch_add(1, Ordering::Relaxed) == count {
                    // Keep the lock held until the counters have been read.
                    let _ = done.send(guard).await;
                    return;
                }
                guard.release().await.unwrap();
            }
        });
    }
    wait_for_waiters(&lock, KEY, waiters).await;
    wait_until_settled(server).await;
    counters::reset(server);
    let start = Instant::now();
    guard.release().await.unwrap();
    let last = within(TEST_TIMEOUT, "all handovers", finished.recv()).await.unwrap();
    let sent = counters::read(server);
    let took = start.elapsed();
    tasks.shutdown().await;
    drop(last);
    assert!(lock.close(TEST_TIMEOUT).await && holder.close(TEST_TIMEOUT).await);
    (sent, took)
}

/// Waits until the key's channel has a subscriber and polls are the only traffic.
async fn wait_until_settled(server: &Redis) {
    eventually(TEST_TIMEOUT, "a subscription", || {
        !run_command(server, &["PUBSUB", "CHANNELS"]).members().is_empty()
    })
    .await;
    loop {
        counters::reset(server);
        tokio::time::sleep(Duration::from_millis(40)).await;
        if counters::read(server).scripts <= 2 {
            return;
        }
    }
}

/// Returns an upper bound on the polls of one waiter during `took`.
fn max_polls(took: Duration) -> usize {
    usize::try_from(took.as_millis() / 100).unwrap() + 1
}

/// A handover within one client costs one release and one attempt, whatever the queue length. An
/// attempt that starts just before the release has to be repeated.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handover_cost_is_independent_of_the_number_of_waiters() {
    const COUNT: usize = 300;
    let server = Redis::start().unwrap();
    let (ten, took_ten) = measure_handovers(&server, "", 10, COUNT).await;
    let (hundred, took_hundred) = measure_handovers(&server, "", 100, COUNT).await;
    println!(
        "{COUNT} handovers: with 10 {ten:?} in {took_ten:?}, with 100 {hundred:?} in {took_hundred:?}"
    );
    for (sent, took) in [(ten, took_ten), (hundred, took_hundred)] {
        // One release, at most two attempts, and at most one deferred write of the fencing token.
        let limit = 4 * (COUNT + 1) + max_polls(took);
        assert!(sent.scripts <= limit, "{sent:?} in {took:?}, at most {limit}");
        // Each release is a script, but the attempt behind it is a plain `SET`.
        assert!(sent.scripts >= COUNT, "{sent:?}: too few script calls were counted");
        assert!(sent.messages <= COUNT + 1, "{sent:?}");
    }
    // The number of repeated attempts is random. A per-waiter cost for 90 more waiters would far
    // exceed this margin.
    let slack = COUNT + max_polls(took_ten) + max_polls(took_hundred);
    let few = ten.scripts;
    let many = hundred.scripts;
    assert!(many <= few + slack, "10 waiters: {few}, 100 waiters: {many} for {COUNT} handovers");
}

/// In fair mode, the notification carries the next waiter's token, so only that waiter retries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fair_handover_cost_is_independent_of_the_number_of_waiters() {
    const COUNT: usize = 200;
    let server = Redis::start().unwrap();
    let mut costs = Vec::new();
    for waiters in [10, 100] {
        let (sent, took) = measure_handovers(&server, "fair=true", waiters, COUNT).await;
        println!("{COUNT} fair handovers with {waiters}: {sent:?} in {took:?}");
        // One release, one attempt by the next waiter, and two by the previous holder: to requeue,
        // and after subscribing. Every queued waiter also polls.
        let limit = 4 * (COUNT + 1) + waiters * max_polls(took);
        assert!(sent.scripts <= limit, "{waiters}: {sent:?} in {took:?}, at most {limit}");
        assert!(sent.messages <= COUNT + 1 + waiters, "{waiters}: {sent:?}");
        costs.push(sent.scripts.saturating_sub(waiters * max_polls(took)));
    }
    assert!(
        costs[1] <= costs[0] + 10 * max_polls(Duration::from_secs(1)) + COUNT / 20,
        "{costs:?}"
    );
}

/// Passes the lock once through `each` waiters in each of `processes` child processes. Returns the
/// number of attempts, excluding estimated polls.
async fn measure_attempts(params: &str, processes: usize, each: usize) -> usize {
    let server = Redis::start().unwrap();
    let holder = client(&server, params);
    let guard = must_acquire(&holder, long_lived(KEY)).await;
    let mut children: Vec<_> =
        (0..processes).map(|_| Waiters::start(&server, params, each)).collect();
    children.iter_mut().for_each(|child| child.wait_for_line("all queued"));
    wait_until_queued(&server, &holder, processes, each).await;

    // Measure the poll rate while the lock stays held.
    counters::reset(&server);
    let idle = Instant::now();
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    let attempts = counters::read(&server).scripts;
    let idle = idle.elapsed();

    let monitor = Monitor::start(&server);
    counters::reset(&server);
    let start = Instant::now();
    guard.release().await.unwrap();
    tokio::task::block_in_place(|| {
        children.iter_mut().for_each(|child| child.wait_for_line("all finished"));
    });
    let sent = counters::read(&server);
    let took = start.elapsed();
    let handovers = processes * each;
    let polls = (2 * attempts + 1) as f64 * took.as_secs_f64() / idle.as_secs_f64();
    println!(
        "{params} {processes} processes, {handovers} handovers in {took:?}: {sent:?}, {polls} polls"
    );

    // A handover within a client uses a plain `SET` instead of a script.
    let requests = sent.scripts + monitor.count_plain_attempts(KEY);
    assert!(requests >= 2 * handovers, "{sent:?}: only {requests} requests were counted");
    (requests - handovers).saturating_sub(polls.ceil() as usize)
}

async fn wait_until_queued(server: &Redis, holder: &RedisLock, processes: usize, each: usize) {
    let key = Key::new(KEY).unwrap();
    let start = Instant::now();
    loop {
        let info = holder.inspect(&key).await.unwrap();
        let fair = holder.core().capabilities().fair;
        let all_queued = if fair {
            info.is_some_and(|info| info.waiting == Some(processes * each))
        } else {
            let channels = run_command(server, &["PUBSUB", "CHANNELS"]);
            channels.members().first().is_some_and(|channel| {
                let count = server.command(&[b"PUBSUB", &b"NUMSUB"[..], channel.bytes()]).unwrap();
                count.members().last().and_then(Reply::number) == i64::try_from(processes).ok()
            })
        };
        if all_queued {
            return;
        }
        assert!(start.elapsed() < TEST_TIMEOUT, "the waiters were never queued");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// A release triggers one attempt by the first waiter of each process. A waiter also makes one
/// attempt when it reaches the front of its client's queue. Other waiters send nothing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn at_most_one_attempt_for_each_waiting_process() {
    for (processes, each) in [(4, 10), (16, 4)] {
        let handovers = processes * each;
        let attempts = measure_attempts("", processes, each).await;
        // Allow twice the expected number, which is still less than one attempt per waiter and
        // release.
        let limit = 2 * handovers * (processes + 1);
        assert!(
            attempts <= limit,
            "{attempts} attempts for {handovers} handovers among {processes} processes"
        );
    }
}

/// The notification carries the next waiter's token.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fair_handover_takes_one_attempt() {
    for (processes, each) in [(4, 10), (16, 4)] {
        let handovers = processes * each;
        let attempts = measure_attempts("fair=true", processes, each).await;
        // Allow two extra attempts that may be in flight when the measurement starts.
        assert!(attempts <= handovers + 2, "{attempts} attempts for {handovers} handovers");
    }
}

/// GEN-20: 50 handovers among 200 waiters of four clients.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_hundred_waiters_cause_no_thundering_herd() {
    const COUNT: usize = 50;
    for params in ["", "fences=false", "fair=true"] {
        let is_fair = params == "fair=true";
        let server = Redis::start().unwrap();
        let holder = client(&server, params);
        let guard = must_acquire(&holder, long_lived(KEY)).await;
        let clients: Vec<_> = (0..4).map(|_| client(&server, params)).collect();
        let grants = Arc::new(AtomicUsize::new(0));
        let (done, mut finished) = tokio::sync::mpsc::channel(1);
        let mut tasks = JoinSet::new();
        for n in 0..200 {
            let acquire = clients[n % 4].acquire(long_lived(KEY).wait_forever());
            let grants = Arc::clone(&grants);
            let done = done.clone();
            tasks.spawn(async move {
                let guard = acquire.await.unwrap();
                if grants.fetch_add(1, Ordering::Relaxed) == COUNT {
                    let _ = done.send(guard).await;
                } else {
                    guard.release().await.unwrap();
                }
            });
        }
        // With a fair queue, each client is backlogged, and keeps one of its waiters there.
        let held_back = if is_fair { 49 } else { 50 };
        let are_waiting = || clients.iter().all(|client| client.core().waiting() == held_back);
        eventually(TEST_TIMEOUT, "200 waiters", are_waiting).await;
        // Let the poll interval back off first.
        tokio::time::sleep(Duration::from_millis(600)).await;
        let monitor = Monitor::start(&server);
        counters::reset(&server);
        let start = Instant::now();
        guard.release().await.unwrap();
        let last = within(TEST_TIMEOUT, "fifty handovers", finished.recv()).await.unwrap();
        let sent = counters::read(&server);
        let took = start.elapsed();
        println!("{params} {COUNT} handovers with 200 waiters: {sent:?} in {took:?}");
        // Without a fair queue, a handover costs one release, one attempt per client, and two
        // attempts by the winning client's next waiter: on reaching the front, and on a stale
        // notification. Allow twice that for a slow machine. A thundering herd would cost 200.
        let (each, pollers) = if is_fair { (2 * 2, 4) } else { (2 * (1 + 4 + 2), 4) };
        let limit = each * (COUNT + 1) + pollers * max_polls(took);
        assert!(sent.scripts <= limit, "{params} {sent:?} in {took:?}, at most {limit}");
        // The other clients have been notified of the previous release, but on a busy machine, a
        // claim can be released before any of their attempts arrives.
        let uncontended = monitor.count_uncontended_releases(KEY);
        let expected = COUNT + 1 - uncontended;
        // Within a chain, a release publishes nothing.
        if !holder.core().capabilities().forms_chains {
            assert_eq!(sent.messages, expected, "{params} one message for each contended release");
        }
        tasks.shutdown().await;
        drop(last);
    }
}
