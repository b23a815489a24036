//! Delayed requests and responses.

use std::sync::atomic::{AtomicUsize, Ordering};

use conformance_tests::eventually;
use conformance_tests::servers::{Action, Disconnect, Hits, Rule, Toward};
use lockkit_core::{Error, LossReason};

use super::*;
use crate::helpers::digest;

/// A poll interval short enough to add no noticeable delay.
const FAST_POLLS: &str = "poll_min=5ms&poll_max=50ms";

fn delay_next_rollback(proxy: &Proxy, delay: Duration) -> [Hits; 2] {
    ["RELEASE", "RELEASE_PLAIN"]
        .map(|script| proxy.rule(Rule::requests(digest(script)).act(Action::Delay(delay)).times(1)))
}

/// While a rollback is unconfirmed, the client must not request that vote again with the same
/// token. The rollback could arrive at any time and delete a vote that the quorum depends on.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delayed_rollback_does_not_delete_a_counted_vote() {
    let proxied = Proxied::start(3);
    let nodes = &proxied.nodes;
    let proxies = &proxied.proxies;
    let client = proxied.client("");
    let rival = redlock(nodes, "");
    warm_up(&client).await;
    warm_up(&rival).await;
    store_foreign_lock(&nodes[1], "k");
    store_foreign_lock(&nodes[2], "k");
    let late = Duration::from_secs(5);
    let rollbacks = delay_next_rollback(&proxies[0], late);
    let start = Instant::now();
    let waiter = spawn_waiter(&client, Request::new("k").ttl(LONG_TTL / 5));
    eventually(TEST_TIMEOUT, "a rollback", || rollbacks.iter().any(|hits| hits.count() > 0)).await;
    // From here on, a quorum needs the first two instances.
    nodes[2].process().stop().unwrap();
    delete_lock(&nodes[1], "k");
    let guard = within(TEST_TIMEOUT, "the waiter acquires", waiter).await.unwrap();
    assert!(
        start.elapsed() < late,
        "the rollback arrived before the grant, so the test proves nothing"
    );
    let delivered_at = start + late + PROMPTLY / 2;
    tokio::time::sleep(delivered_at.saturating_duration_since(Instant::now())).await;
    nodes[2].process().resume().unwrap();
    delete_lock(&nodes[2], "k");
    let second = rival.try_acquire("k").await.unwrap();
    assert!(!(guard.is_held() && second.is_some()), "two holders");
    assert!(guard.is_held(), "the delayed rollback caused a loss");
}

/// An instance with a rollback in flight confirms renewals, but only until the rollback arrives.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_vote_with_a_pending_rollback_does_not_count_for_renewal() {
    let proxied = Proxied::start(3);
    let nodes = &proxied.nodes;
    let proxies = &proxied.proxies;
    let client = proxied.client(FAST_POLLS);
    let rival = redlock(nodes, FAST_POLLS);
    warm_up(&client).await;
    warm_up(&rival).await;
    store_foreign_lock(&nodes[1], "k");
    store_foreign_lock(&nodes[2], "k");
    let ttl = Duration::from_secs(3);
    let late = Action::Delay(ttl * 2 / 3);
    let rollbacks = proxies[0].rule(Rule::requests(digest("RELEASE_PLAIN")).act(late));
    let waiter = spawn_waiter(&client, Request::new("k").ttl(ttl));
    eventually(TEST_TIMEOUT, "a rollback", || rollbacks.count() > 0).await;
    delete_lock(&nodes[1], "k");
    delete_lock(&nodes[2], "k");
    let guard = within(TEST_TIMEOUT, "the waiter acquires", waiter).await.unwrap();
    assert_eq!(votes(nodes.iter(), &guard), 3, "including the vote with a pending rollback");
    // Disconnect the holder from the third instance, so that renewals cannot reach a quorum.
    proxies[2].refuse();
    proxies[2].disconnect(Disconnect::Reset);
    let second = within(ttl * 2, "a rival", rival.acquire(Request::new("k").timeout(ttl * 2)));
    let second = second.await.unwrap();
    assert!(!guard.is_held(), "two holders");
    let lost = guard.loss().unwrap();
    assert!(matches!(lost.reason, LossReason::Expired { .. }), "{lost}");
    second.release().await.unwrap();
}

/// One of three instances responds after 1 s, while the TTL is 500 ms.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mutual_exclusion_holds_with_a_slow_minority() {
    if passed_in_own_process() {
        return;
    }
    let proxied = Proxied::start(3);
    let clients: Vec<_> = (0..4).map(|_| proxied.client(FAST_POLLS)).collect();
    for client in &clients {
        warm_up(client).await;
    }
    proxied.proxies[2].delay(Toward::Client, Duration::from_secs(1));
    chaos(&clients, Duration::from_secs(6), 20, |_| {}).await;
    proxied.proxies[2].delay(Toward::Client, Duration::ZERO);
    wait_until_empty(&proxied.nodes).await;
}

/// Delays requests and responses of randomly chosen instances.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mutual_exclusion_holds_under_random_delays() {
    if passed_in_own_process() {
        return;
    }
    let proxied = Proxied::start(3);
    let clients: Vec<_> = (0..4).map(|_| proxied.client(FAST_POLLS)).collect();
    for client in &clients {
        warm_up(client).await;
    }
    chaos(&clients, Duration::from_secs(8), 5, |turn| {
        let proxy = &proxied.proxies[fastrand::usize(..3)];
        let toward = [Toward::Client, Toward::Server][turn % 2];
        let delay = [0, 0, 0, 0, 0, 0, 150, 400][fastrand::usize(..8)];
        proxy.delay(toward, Duration::from_millis(delay));
    })
    .await;
    for proxy in &proxied.proxies {
        proxy.delay(Toward::Both, Duration::ZERO);
    }
    wait_until_empty(&proxied.nodes).await;
}

/// Lets `clients` contend while injecting faults, until `time` has passed and they have completed
/// more than `min_cycles` lock cycles.
async fn chaos(
    clients: &[RedisLock],
    time: Duration,
    min_cycles: usize,
    mut inject_fault: impl FnMut(usize),
) {
    let checker = ExclusionChecker::default();
    let cycles = Arc::new(AtomicUsize::new(0));
    let end = Instant::now() + time;
    let is_done = move |cycles: &AtomicUsize| {
        Instant::now() >= end && cycles.load(Ordering::SeqCst) > min_cycles
    };
    let mut tasks = tokio::task::JoinSet::new();
    for client in clients {
        let client = client.clone();
        let checker = checker.clone();
        let cycles = Arc::clone(&cycles);
        tasks.spawn(async move {
            while !is_done(&cycles) {
                let request = Request::new("k").ttl(Duration::from_millis(500)).timeout(PROMPTLY);
                let hold = Duration::from_millis(fastrand::u64(..30));
                let completed = checker.lock_cycle(&client, request, hold).await;
                cycles.fetch_add(completed.into(), Ordering::SeqCst);
            }
        });
    }
    let mut turn = 0;
    while !is_done(&cycles) {
        assert!(Instant::now() < end + TEST_TIMEOUT, "only {cycles:?} lock cycles");
        inject_fault(turn);
        turn += 1;
        tokio::time::sleep(Duration::from_millis(40)).await;
    }
    tasks.join_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_majority_reached_after_the_ttl_is_rejected_and_rolled_back() {
    let proxied = Proxied::start(3);
    let client = proxied.client("");
    warm_up(&client).await;
    let ttl = Duration::from_secs(1);
    for proxy in &proxied.proxies[1..] {
        proxy.delay(Toward::Client, ttl + ttl / 10);
    }
    let request = Request::new("k").ttl(ttl).op_timeout(ttl).timeout(ttl * 2);
    let error = client.acquire(request).await.unwrap_err();
    assert!(matches!(error, Error::NotAcquired(_) | Error::Unavailable(_)), "{error}");
    for proxy in &proxied.proxies {
        proxy.delay(Toward::Client, Duration::ZERO);
    }
    wait_until_empty(&proxied.nodes).await;
    client.acquire("k").await.unwrap().release().await.unwrap();
}

/// The lease is shortened by the duration of the successful attempt, but not by the wait before it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_long_wait_nearly_the_whole_ttl_is_left() {
    let proxied = Proxied::start(3);
    let holder = proxied.client("");
    let client = proxied.client(SLOW_POLLS);
    warm_up(&client).await;
    let ttl = Duration::from_secs(2);
    let request = || Request::new("k").ttl(ttl).op_timeout(PROMPTLY);
    let guard = holder.acquire(request()).await.unwrap();
    let waiter = spawn_waiter(&client, request());
    eventually(TEST_TIMEOUT, "subscriptions", || {
        proxied.nodes.iter().all(|node| channel_count(node) > 0)
    })
    .await;
    let mut events = holder.core().events();
    for _ in 0..4 {
        wait_for_event(&mut events, "a renewal", renewed).await;
    }
    for proxy in &proxied.proxies {
        proxy.delay(Toward::Client, Duration::from_millis(100));
    }
    guard.release().await.unwrap();
    let next = within(PROMPTLY, "the handover", waiter).await.unwrap();
    let left = next.remaining();
    let validity = ttl * 9 / 10;
    assert!(left < validity - Duration::from_millis(100) && left > ttl / 2, "{left:?}");
    next.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_attempt_that_arrives_after_the_timeout_is_cleaned_up() {
    let proxied = Proxied::start(3);
    let client = proxied.client("");
    let other = redlock(&proxied.nodes, FAST_POLLS);
    warm_up(&client).await;
    warm_up(&other).await;
    for proxy in &proxied.proxies[..2] {
        proxy.delay(Toward::Server, Duration::from_millis(800));
    }
    let request = Request::new("k").ttl(LONG_TTL).timeout(Duration::from_millis(100));
    client.acquire(request).await.unwrap_err();
    eventually(TEST_TIMEOUT, "the delayed request takes effect", || {
        count_with_key(&proxied.nodes[..2], "k") > 0
    })
    .await;
    let (guard, took) = timed(other.acquire(Request::new("k").timeout(TEST_TIMEOUT))).await;
    guard.unwrap().release().await.unwrap();
    assert!(is_on_time(took, LONG_TTL / 6), "{took:?}");
    for proxy in &proxied.proxies {
        proxy.delay(Toward::Server, Duration::ZERO);
    }
    wait_until_empty(&proxied.nodes).await;
}
