//! Network outages, and connections that close while idle.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use conformance_tests::eventually;
use conformance_tests::servers::{Disconnect, Redis, Rule};

use super::*;

const KEY: &str = "order:lock:1001";

/// The network drops traffic for a while and then recovers, without closing the connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewals_replace_an_unresponsive_connection() {
    for toward in [Toward::Client, Toward::Server, Toward::Both] {
        let proxied = Proxied::start();
        let lock = proxied.client("");
        let mut events = lock.core().events();
        let guard = must_acquire(&lock, long_lived(KEY).ttl(ms(1_800))).await;
        wait_for_event(&mut events, "a first renewal", renewed).await;
        // The proxy drops either the request or only its response.
        let lost = if toward == Toward::Client { Toward::Client } else { Toward::Server };
        let before = proxied.proxy.total();
        let sent = proxied.proxy.frames(lost);
        proxied.proxy.blackhole(toward);
        eventually(TEST_TIMEOUT, "a dropped renewal", || proxied.proxy.frames(lost) > sent).await;
        proxied.proxy.pass(toward);
        wait_for_event(&mut events, "the next renewal", renewed).await;
        assert!(guard.is_held(), "{toward:?}: {:?}", guard.loss());
        assert!(proxied.proxy.total() > before, "{toward:?}: the client did not reconnect");
        // The old connections lost responses. Later responses must still match the right requests.
        guard.release().await.unwrap();
        let next = must_acquire(&lock, long_lived(KEY)).await;
        assert!(next.fence() > guard.fence() && stores_claim(&proxied.server, &next), "{toward:?}");
        next.release().await.unwrap();
        assert!(is_free(&proxied.server, KEY));
    }
}

/// RED-35.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holder_and_client_survive_a_three_second_outage() {
    const OUTAGE: Duration = Duration::from_secs(3);
    let proxied = Proxied::start();
    let lock = proxied.client("");
    let mut events = lock.core().events();
    let guard = must_acquire(&lock, long_lived(KEY).ttl(ms(6_600))).await;
    let outage_start = Instant::now();
    proxied.proxy.refuse();
    proxied.proxy.disconnect(Disconnect::Reset);
    let (error, took) = timed(lock.acquire(long_lived("another").timeout(ms(500)))).await;
    let error = error.expect_err("the network is down");
    assert!(error.is_retryable() && is_on_time(took, PROMPTLY), "{error} after {took:?}");
    assert_eq!(error.reason(), "unavailable", "{error}");
    let failed = |kind: &EventKind| matches!(kind, EventKind::RenewalFailed { .. });
    wait_for_event(&mut events, "a failed renewal", failed).await;
    tokio::time::sleep(OUTAGE.saturating_sub(outage_start.elapsed())).await;
    proxied.proxy.accept().unwrap();
    wait_for_event(&mut events, "renewals resume", renewed).await;
    assert!(guard.is_held(), "{:?}", guard.loss());
    for n in 0..5 {
        let request = long_lived(&format!("after{n}"));
        must_acquire(&lock, request).await.release().await.unwrap();
    }
    guard.release().await.unwrap();
    wait_until_idle(&lock).await;
    wait_until_empty(&proxied.server).await;
}

/// Even `try_acquire` and `release` succeed after an idle connection was closed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_closed_while_idle_is_replaced_transparently() {
    let proxied = Proxied::start();
    let lock = proxied.client("");
    for round in 0..10 {
        let guard = must_try_acquire(&lock, long_lived(KEY), "free").await;
        // The deferred write of the fencing token is the last request before the client goes idle.
        let fence_field = format!(":f:{}:", guard.fence().unwrap());
        eventually(TEST_TIMEOUT, "the fencing token is stored", || {
            stored_value(&proxied.server, KEY).contains(&fence_field)
        })
        .await;
        let opened = proxied.proxy.total();
        let disconnects = [Disconnect::Finish, Disconnect::Reset];
        match round {
            0..5 => drop(run_command(&proxied.server, &["CLIENT", "KILL", "TYPE", "normal"])),
            _ => drop(proxied.proxy.disconnect(disconnects[round % 2])),
        }
        // The holder verifies its claim as soon as it notices the disconnect.
        eventually(TEST_TIMEOUT, "the client reconnects", || proxied.proxy.total() > opened).await;
        guard.release().await.unwrap_or_else(|e| panic!("{round}: {e}"));
    }
    wait_until_idle(&lock).await;
    wait_until_empty(&proxied.server).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_idle_timeout_causes_no_errors() {
    let proxied = Proxied::new(Redis::builder().set("timeout", "1").start().unwrap());
    let lock = proxied.client("");
    warm_up(&lock).await;
    let opened = proxied.proxy.total();
    proxied.proxy.wait_until_open(0, TEST_TIMEOUT).unwrap();
    // Give the client time to notice the disconnect.
    tokio::time::sleep(ms(50)).await;
    let mut events = lock.core().events();
    let guard = must_try_acquire(&lock, long_lived(KEY), "free").await;
    guard.release().await.unwrap();
    assert!(proxied.proxy.total() > opened);
    let failures = drain_events(&mut events, |kind| matches!(kind, EventKind::Unavailable));
    assert_eq!(failures, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acquire_succeeds_despite_random_connection_resets() {
    let proxied = Proxied::start();
    let lock = proxied.client(FAST_POLLS);
    let other = proxied.client(FAST_POLLS);
    let sets = proxied.proxy.rule(Rule::requests("PX"));
    let stop = Arc::new(AtomicBool::new(false));
    let spawn_worker = |lock: RedisLock| {
        let stop = Arc::clone(&stop);
        tokio::spawn(async move {
            while !stop.load(Ordering::Relaxed) {
                let guard = must_acquire(&lock, long_lived(KEY)).await;
                // An interrupted release completes in the background.
                let _ = guard.release().await;
            }
        })
    };
    let workers = [spawn_worker(lock.clone()), spawn_worker(other.clone())];
    let mut disconnects = 0;
    while disconnects < 30 && !workers.iter().any(JoinHandle::is_finished) {
        tokio::time::sleep(ms(fastrand::u64(1..40))).await;
        disconnects += proxied.proxy.disconnect(Disconnect::Reset);
    }
    stop.store(true, Ordering::Relaxed);
    for done in workers {
        done.await.unwrap();
    }
    assert!(sets.count() > 0);
    wait_until_idle(&lock).await;
    wait_until_idle(&other).await;
    wait_until_empty(&proxied.server).await;
}
