//! A server that is killed and restarts with or without its data.

use conformance_tests::eventually;
use conformance_tests::servers::{Data, Redis, Rule};
use lockkit_core::support::SHORT_GRACE_PERIOD;
use lockkit_core::{JobOutcome, LossReason};

use super::*;
use crate::helpers::run_daily_job;

const KEY: &str = "order:lock:1001";

/// Starts a server whose data survives a kill. That needs no `fsync`, which is slow on a busy disk.
fn durable_server() -> Redis {
    Redis::builder().append_only().set("appendfsync", "no").start().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_lost_in_a_restart_is_reported_and_not_recreated() {
    let server = Redis::start().unwrap();
    let holder = client(&server, "");
    let other = client(&server, "");
    let guard = must_acquire(&holder, long_lived(KEY).ttl(ms(6_000))).await;
    let fence = guard.fence().unwrap();
    server.process().restart(Data::Emptied).unwrap();
    assert!(is_free(&server, KEY), "the claim survived an empty restart");
    let lost = strictly_within(ms(2_000), "the loss is reported", guard.lost()).await;
    assert!(matches!(lost.reason, LossReason::Gone), "{lost}");
    assert!(!guard.is_held());
    wait_until_idle(&holder).await;
    assert!(is_free(&server, KEY), "the claim was recreated: {}", stored_value(&server, KEY));
    outlast_grace_period(&other, "probe").await;
    let next = must_try_acquire(&other, long_lived(KEY), "the server is empty").await;
    assert!(next.fence().unwrap() > fence, "{next:?} after {fence}");
    assert!(matches!(guard.release().await, Err(Error::Lost(_))));
    assert!(stores_claim(&server, &next), "the previous holder changed its successor's claim");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_survives_a_restart_with_persistence() {
    let server = durable_server();
    let holder = client(&server, "");
    let other = client(&server, "");
    let mut events = holder.core().events();
    let guard = must_acquire(&holder, long_lived(KEY).ttl(ms(6_000))).await;
    let fence = guard.fence().unwrap();
    server.process().kill().unwrap();
    drain_events(&mut events, |_| true);
    server.process().start_again(Data::Kept).unwrap();
    wait_for_event(&mut events, "renewed after the restart", renewed).await;
    assert!(guard.is_held() && stores_claim(&server, &guard));
    outlast_grace_period(&other, KEY).await;
    assert_busy(&other, long_lived(KEY), "the claim survived the restart").await;
    // The restart emptied the script cache, so the release must resend its script.
    guard.release().await.unwrap();
    let next = must_try_acquire(&other, long_lived(KEY), "it was released").await;
    assert!(next.fence().unwrap() > fence, "{next:?} after {fence}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_record_survives_a_restart_only_with_persistence() {
    let server = durable_server();
    let run = async || run_daily_job(&client(&server, ""), KEY).await.unwrap();
    assert_eq!(run().await, JobOutcome::Ran(()));
    server.process().kill().unwrap();
    server.process().start_again(Data::Kept).unwrap();
    assert!(matches!(run().await, JobOutcome::AlreadyDone { .. }));
    server.process().restart(Data::Emptied).unwrap();
    assert_eq!(run().await, JobOutcome::Ran(()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_interrupted_by_a_crash_fails_and_completes_later() {
    for data in [Data::Kept, Data::Emptied] {
        let proxied = Proxied::new(durable_server());
        let lock = proxied.client("");
        let process = proxied.server.process();
        warm_up(&lock).await;
        let guard = std::sync::Arc::new(must_acquire(&lock, with_op_timeout(KEY, 1_500)).await);
        // Let the deferred write of the fencing token finish first.
        eventually(PROMPTLY, "the fencing token is stored", || {
            stored_value(&proxied.server, KEY).contains(":f:")
        })
        .await;
        process.stop().unwrap();
        let sent = proxied.proxy.rule(Rule::requests(digest("RELEASE_PLAIN")));
        let releasing = std::sync::Arc::clone(&guard);
        let releasing = tokio::spawn(async move { releasing.release().await });
        sent.wait(1, TEST_TIMEOUT).unwrap();
        process.kill().unwrap();
        let result = within(ms(1_500) + PROMPTLY, "the release returns", releasing).await.unwrap();
        let error = result.expect_err("the outcome of the release is unknown");
        assert!(is_unavailable(&error), "{error}");
        assert!(!guard.is_held());
        process.start_again(data).unwrap();
        eventually(TEST_TIMEOUT, "the claim is released", || is_free(&proxied.server, KEY)).await;
        wait_until_idle(&lock).await;
        guard
            .release()
            .await
            .unwrap_or_else(|e| panic!("{data:?}: the second release failed: {e}"));
        outlast_grace_period(&lock, "probe").await;
        must_try_acquire(&lock, long_lived(KEY), "released").await.release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_acquires_after_a_restart_without_data() {
    let server = Redis::start().unwrap();
    let holder = client(&server, "");
    let lock = client(&server, "");
    let guard = must_acquire(&holder, long_lived(KEY).ttl(ms(6_000))).await;
    let waiting = spawn_waiter(&lock, long_lived(KEY));
    wait_for_channels(&server, 1).await;
    let mut events = lock.core().events();
    server.process().kill().unwrap();
    // Make sure that the waiter observes the outage before the restart.
    wait_for_event(&mut events, "a failed attempt", |kind| matches!(kind, EventKind::Unavailable))
        .await;
    server.process().start_again(Data::Emptied).unwrap();
    let next =
        within(SHORT_GRACE_PERIOD + ms(2_000), "the waiter acquires", waiting).await.unwrap();
    assert!(next.fence() > guard.fence() && !guard.is_held());
    assert!(next.is_held() && stores_claim(&server, &next));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_resubscribes_after_a_restart() {
    let server = durable_server();
    let holder = client(&server, "");
    let lock = client(&server, "");
    let guard = must_acquire(&holder, long_lived(KEY)).await;
    let waiting = spawn_waiter(&lock, long_lived(KEY));
    wait_for_channels(&server, 1).await;
    server.process().restart(Data::Kept).unwrap();
    wait_for_channels(&server, 1).await;
    outlast_grace_period(&holder, "probe").await;
    assert!(!waiting.is_finished());
    guard.release().await.unwrap();
    drop(within(MAX_POLL + PROMPTLY, "the waiter is notified", waiting).await.unwrap());
}
