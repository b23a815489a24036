//! Release notifications when subscriptions are disconnected, delayed, lossy or flooded.

use conformance_tests::eventually;
use conformance_tests::servers::{Action, Redis, Rule};
use tokio::task::JoinSet;

use super::*;

const KEY: &str = "order:lock:1001";

/// Far shorter than [`SLOW_POLLS`], so an acquisition within this time proves a notification.
/// The limit is generous because all tests share one background runtime.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(4);

fn numbered_key(n: usize) -> String {
    format!("order:lock:{n}")
}

/// RED-07.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn try_acquire_does_not_depend_on_subscriptions() {
    let proxied = Proxied::start();
    let holder = client(&proxied.server, "");
    let lock = proxied.client("");
    let _guards = [
        must_acquire(&holder, long_lived(KEY)).await,
        must_acquire(&holder, long_lived("other")).await,
    ];
    let subscribing = proxied.proxy.rule(Rule::requests("SUBSCRIBE").act(Action::Lose));
    for phase in ["without waiters", "while a subscription hangs"] {
        let before = subscribing.count();
        let mut tries = JoinSet::new();
        for n in 0..20 {
            let key = if n % 2 == 0 { KEY } else { "other" };
            tries.spawn(timed(lock.try_acquire(long_lived(key))));
        }
        while let Some(tried) = tries.join_next().await {
            let (result, took) = tried.unwrap();
            assert!(result.unwrap().is_none(), "{phase}");
            assert!(is_on_time(took, PROMPTLY), "{phase}: took {took:?}");
        }
        assert_eq!(subscribing.count(), before, "{phase}");
        assert_eq!(connections(&proxied.server, "pubsub"), 0, "{phase}");
        if before == 0 {
            // Start a waiter, whose `SUBSCRIBE` the proxy drops.
            drop(spawn_waiter(&lock, long_lived("other")));
            subscribing.wait(1, TEST_TIMEOUT).unwrap();
        }
    }
}

/// RED-08.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn polling_recovers_from_a_lost_notification() {
    let proxied = Proxied::start();
    let holder = client(&proxied.server, "");
    let lock = proxied.client("");
    let guard = must_acquire(&holder, long_lived(KEY)).await;
    // The release of a claim that still has its initial value publishes nothing.
    let fence_stored = || stored_value(&proxied.server, KEY).contains(":f:");
    eventually(TEST_TIMEOUT, "the fencing token is stored", fence_stored).await;
    let lost = proxied.proxy.rule(Rule::responses("message").act(Action::Lose));
    let waiting = spawn_waiter(&lock, long_lived(KEY));
    wait_for_channels(&proxied.server, 1).await;
    guard.release().await.unwrap();
    drop(within(MAX_POLL + PROMPTLY, "the waiter acquires by polling", waiting).await.unwrap());
    lost.wait(1, TEST_TIMEOUT).unwrap();
}

/// Without fencing tokens, a claim keeps its initial value. Releasing such a claim publishes a
/// notification only if a waiter has requested one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_without_fencing_tokens_notifies_waiters() {
    let server = Redis::start().unwrap();
    let holder = client(&server, "fences=false");
    let lock = client(&server, SLOW_POLLS);
    for _ in 0..2 {
        let guard = must_acquire(&holder, long_lived(KEY)).await;
        server.command(&["CONFIG", "RESETSTAT"]).unwrap();
        let waiting = spawn_waiter(&lock, long_lived(KEY));
        wait_for_channels(&server, 1).await;
        // After subscribing, the waiter retries with the acquire script, which calls `PTTL`.
        let retried = || {
            let sent = server.command(&["INFO", "commandstats"]).unwrap();
            sent.text().contains("cmdstat_pttl")
        };
        eventually(TEST_TIMEOUT, "the waiter retries", retried).await;
        guard.release().await.unwrap();
        let next = within(NOTIFY_TIMEOUT, "the waiter is notified", waiting).await.unwrap();
        next.release().await.unwrap();
    }
}

/// RED-10.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_that_time_out_while_subscribing_leak_nothing() {
    const WAITERS: usize = 200;
    // This load would delay other tests on the shared background runtime.
    if conformance_tests::passed_in_own_process() {
        return;
    }
    let proxied = Proxied::start();
    let holder = client(&proxied.server, "");
    let lock = proxied.client("");
    let mut guards = Vec::new();
    for n in 0..WAITERS {
        guards.push(must_acquire(&holder, long_lived(&numbered_key(n))).await);
    }
    proxied.proxy.rule(Rule::responses("subscribe").act(Action::Delay(ms(900))));
    let mut waits = JoinSet::new();
    for n in 0..WAITERS {
        waits.spawn(lock.acquire(long_lived(&numbered_key(n)).timeout(ms(300))));
    }
    while let Some(waited) = waits.join_next().await {
        let error = waited.unwrap().expect_err("held");
        assert!(error.is_not_acquired(), "{error}");
    }
    wait_until_idle(&lock).await;
    proxied.proxy.clear_rules();
    wait_for_channels(&proxied.server, 0).await;
    eventually(ms(4_000), "no subscriber is left", || connections(&proxied.server, "pubsub") == 0)
        .await;
    // A later waiter is still notified.
    let lock = proxied.client(SLOW_POLLS);
    let waiting = spawn_waiter(&lock, long_lived(&numbered_key(0)));
    wait_for_channels(&proxied.server, 1).await;
    guards.swap_remove(0).release().await.unwrap();
    drop(within(NOTIFY_TIMEOUT, "the waiter is notified", waiting).await.unwrap());
}

/// RED-26: the release is published either before the server receives `SUBSCRIBE`, or before the
/// waiter receives the confirmation.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_before_the_subscription_is_confirmed_is_not_missed() {
    const DELAY: Duration = Duration::from_millis(300);
    for late in [Rule::requests("SUBSCRIBE"), Rule::responses("subscribe")] {
        let proxied = Proxied::start();
        let holder = client(&proxied.server, "");
        let lock = proxied.client(SLOW_POLLS);
        let guard = must_acquire(&holder, long_lived(KEY)).await;
        let late = proxied.proxy.rule(late.act(Action::Delay(DELAY)));
        let waiting = spawn_waiter(&lock, long_lived(KEY));
        late.wait(1, TEST_TIMEOUT).unwrap();
        let since = Instant::now();
        guard.release().await.unwrap();
        drop(within(TEST_TIMEOUT, "the waiter acquires", waiting).await.unwrap());
        let took = since.elapsed();
        assert!(is_on_time(took, DELAY + NOTIFY_TIMEOUT), "acquired after {took:?}");
    }
}

/// RED-37.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disconnected_subscriber_resubscribes() {
    let server = Redis::start().unwrap();
    let holder = client(&server, "");
    let lock = client(&server, SLOW_POLLS);
    let guard = must_acquire(&holder, long_lived(KEY)).await;
    let waiting = spawn_waiter(&lock, long_lived(KEY));
    for _ in 0..5 {
        wait_for_channels(&server, 1).await;
        run_command(&server, &["CLIENT", "KILL", "TYPE", "pubsub"]);
    }
    wait_for_channels(&server, 1).await;
    assert_eq!(connections(&server, "pubsub"), 1);
    assert!(!waiting.is_finished());
    guard.release().await.unwrap();
    drop(within(NOTIFY_TIMEOUT, "the waiter is notified", waiting).await.unwrap());
}

/// RED-38. Also checks that all subscriptions share one connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_hundred_waiters_are_notified_after_two_reconnects() {
    const WAITERS: usize = 500;
    // This load would delay other tests on the shared background runtime.
    if conformance_tests::passed_in_own_process() {
        return;
    }
    let server = Redis::start().unwrap();
    // On a busy machine, the burst of releases can take longer than the default timeout.
    let holder = client(&server, "op_timeout=20s");
    let lock = client(&server, SLOW_POLLS);
    let mut holders = JoinSet::new();
    (0..WAITERS).for_each(|n| drop(holders.spawn(holder.acquire(long_lived(&numbered_key(n))))));
    let guards = holders.join_all().await;
    let mut waits = JoinSet::new();
    (0..WAITERS).for_each(|n| drop(waits.spawn(lock.acquire(long_lived(&numbered_key(n))))));
    wait_for_channels(&server, WAITERS).await;
    assert_eq!(connections(&server, "pubsub"), 1);
    run_command(&server, &["CLIENT", "KILL", "TYPE", "pubsub"]);
    // Disconnect the subscriber again while it is resubscribing.
    eventually(NOTIFY_TIMEOUT, "the subscriber reconnects", || connections(&server, "pubsub") > 0)
        .await;
    run_command(&server, &["CLIENT", "KILL", "TYPE", "pubsub"]);
    let mut releases = JoinSet::new();
    for guard in guards {
        releases.spawn(async move { guard.unwrap().release().await.unwrap() });
    }
    releases.join_all().await;
    let all = within(ms(5_000), "all waiters acquire", waits.join_all()).await;
    let guards: Vec<_> = all.into_iter().map(Result::unwrap).collect();
    drop(guards);
    wait_until_idle(&lock).await;
    // The client unsubscribes and then closes the connection.
    let idle_since = Instant::now();
    wait_for_channels(&server, 0).await;
    eventually(ms(3_000), "unsubscribed", || connections(&server, "pubsub") == 0).await;
    assert!(is_on_time(idle_since.elapsed(), ms(2_000) + SLACK), "{:?}", idle_since.elapsed());
    wait_until_empty(&server).await;
}

/// RED-47.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_flood_causes_bounded_memory_use_and_retries() {
    const FLOOD: &str =
        "for i = 1, tonumber(ARGV[2]) do redis.call('PUBLISH', ARGV[1], ARGV[3]) end";
    if conformance_tests::passed_in_own_process() {
        return;
    }
    let server = Redis::start().unwrap();
    let holder = client(&server, "");
    let lock = client(&server, "");
    let guard = must_acquire(&holder, long_lived(KEY)).await;
    let waiting = spawn_waiter(&lock, long_lived(KEY));
    wait_for_channels(&server, 1).await;
    let channel = channels(&server)[0].bytes().to_vec();
    run_command(&server, &["CONFIG", "RESETSTAT"]);
    let memory = resident_bytes();
    let mut peak = 0;
    // Publish unrelated messages, then messages that look like release notifications.
    for (count, payload) in [("95000", "foreign"), ("5000", "")] {
        let flood: [&[u8]; 6] =
            [b"EVAL", FLOOD.as_bytes(), b"0", &channel, count.as_bytes(), payload.as_bytes()];
        server.command(&flood).unwrap();
        peak = peak.max(resident_bytes());
    }
    assert!(!waiting.is_finished());
    guard.release().await.unwrap();
    drop(within(TEST_TIMEOUT, "the waiter acquires after the flood", waiting).await.unwrap());
    let grown = peak.max(resident_bytes()).saturating_sub(memory);
    assert!(grown < 64 << 20, "memory grew by {grown} bytes");
    let stats = run_command(&server, &["INFO", "commandstats"]).text();
    let attempts = stats.lines().find_map(|line| line.strip_prefix("cmdstat_evalsha:calls="));
    let attempts: usize = attempts.unwrap().split(',').next().unwrap().parse().unwrap();
    assert!(attempts < 5_000, "{attempts} attempts: notifications were not coalesced");
}

/// Returns the resident set size of this process, in bytes.
fn resident_bytes() -> usize {
    let text = std::fs::read_to_string("/proc/self/statm").unwrap();
    text.split(' ').nth(1).unwrap().parse::<usize>().unwrap() * 4096
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_subscriber_disconnects_after_the_last_waiter_leaves() {
    let server = Redis::start().unwrap();
    let holder = client(&server, "");
    let lock = client(&server, "");
    let _guards = [
        must_acquire(&holder, long_lived("a")).await,
        must_acquire(&holder, long_lived("b")).await,
    ];
    let waits = ["a", "b"].map(|key| tokio::spawn(lock.acquire(long_lived(key))));
    wait_for_channels(&server, 2).await;
    let [a, b] = waits;
    a.abort();
    wait_for_channels(&server, 1).await;
    assert_eq!(connections(&server, "pubsub"), 1);
    b.abort();
    let idle_since = Instant::now();
    wait_for_channels(&server, 0).await;
    eventually(ms(3_000), "the subscriber disconnects", || connections(&server, "pubsub") == 0)
        .await;
    assert!(is_on_time(idle_since.elapsed(), ms(2_000) + SLACK), "{:?}", idle_since.elapsed());
}

/// The waiter detects the release at its next poll, at the latest.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_while_the_subscriber_is_disconnected_is_not_missed() {
    let proxied = Proxied::start();
    let holder = client(&proxied.server, "");
    let lock = proxied.client("");
    let guard = must_acquire(&holder, long_lived(KEY)).await;
    let waiting = spawn_waiter(&lock, long_lived(KEY));
    wait_for_channels(&proxied.server, 1).await;
    proxied.proxy.refuse();
    run_command(&proxied.server, &["CLIENT", "KILL", "TYPE", "pubsub"]);
    wait_for_channels(&proxied.server, 0).await;
    guard.release().await.unwrap();
    proxied.proxy.accept().unwrap();
    drop(within(MAX_POLL + PROMPTLY, "the waiter acquires", waiting).await.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_is_quiet_and_hears_of_a_short_min_hold() {
    let proxied = Proxied::start();
    let holder = client(&proxied.server, "");
    let standby = client_at(&format!("redis://{}", proxied.proxy.address()));
    let request = long_lived(KEY).min_hold(Duration::from_secs(17));
    let guard = must_acquire(&holder, request).await;
    let waiter = tokio::spawn(standby.acquire(Request::new(KEY).timeout(TEST_TIMEOUT * 4)));
    tokio::time::sleep(ms(5000)).await;
    let before = proxied.proxy.frames(Toward::Server);
    tokio::time::sleep(ms(10_000)).await;
    let sent = proxied.proxy.frames(Toward::Server) - before;
    assert!(sent <= 2, "an idle standby sent {sent} requests in 10 s");

    // The claim now expires long before the time that the standby has read.
    let notifications = proxied.proxy.rule(Rule::responses("message"));
    guard.release().await.unwrap();
    notifications.wait(1, TEST_TIMEOUT).unwrap();
    waiter.await.unwrap().unwrap().release().await.unwrap();
}
