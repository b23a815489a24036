//! A paused server, which keeps its connections open but does not respond.

use conformance_tests::eventually;
use conformance_tests::servers::{Action, Redis, Rule};
use lockkit_core::LossReason;

use super::*;

const KEY: &str = "order:lock:1001";

/// Returns whether the server ran `SET` since its statistics were reset. Polling the key could miss
/// a claim that is cleaned up quickly.
fn executed_set(server: &Redis) -> bool {
    server.info("cmdstat_set").unwrap().is_some()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_lease_expires_on_time_while_the_server_is_paused() {
    const TTL: Duration = Duration::from_secs(1);
    // Other tests could delay the shared background runtime by more than the tolerance.
    if conformance_tests::passed_in_own_process() {
        return;
    }
    let server = Redis::start().unwrap();
    let lock = client(&server, "");
    let other = client(&server, "");
    let guard = must_acquire(&lock, long_lived(KEY).ttl(TTL)).await;
    let fence = guard.fence();
    server.process().stop().unwrap();
    let (lost, after) = timed(guard.lost()).await;
    assert!(matches!(lost.reason, LossReason::Expired { .. }), "{lost}");
    assert!(
        after <= TTL + ms(50) + stall_time(after),
        "the loss was reported {after:?} after the pause"
    );
    assert!(!guard.is_held());
    assert!(matches!(guard.release().await, Err(Error::Lost(_))));
    server.process().resume().unwrap();
    let next =
        within(ms(2_000), "the other client acquires", must_acquire(&other, long_lived(KEY))).await;
    assert!(next.fence() > fence);
    let again =
        within(ms(2_000), "the first client recovers", must_acquire(&lock, long_lived("another")))
            .await;
    again.release().await.unwrap();
    next.release().await.unwrap();
    wait_until_empty(&server).await;
}

/// RED-31. Compares with a concurrent sleep to cancel out scheduling delays.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acquire_times_out_on_time_while_the_server_is_paused() {
    const WAIT: Duration = Duration::from_secs(1);
    // Other tests could delay the shared background runtime by more than the tolerance.
    if conformance_tests::passed_in_own_process() {
        return;
    }
    let server = Redis::start().unwrap();
    let lock = client(&server, "");
    warm_up(&lock).await;
    let mut late = Vec::new();
    server.process().stop().unwrap();
    // The first attempt uses an open connection. The second has to reconnect.
    for key in [KEY, "another"] {
        let acquire = timed(lock.acquire(long_lived(key).timeout(WAIT)));
        let ((result, took), (_, slept)) = tokio::join!(acquire, timed(tokio::time::sleep(WAIT)));
        let error = result.expect_err("the server is paused");
        assert!(error.is_retryable(), "{error}");
        late.push(took.saturating_sub(slept.max(WAIT + stall_time(took))));
    }
    assert!(late.iter().all(|late| is_on_time(*late, ms(50))), "later than a sleep by {late:?}");
    server.process().resume().unwrap();
    must_acquire(&lock, long_lived("third")).await.release().await.unwrap();
    wait_until_empty(&server).await;
}

/// The `SET` is in the server's socket buffer when the caller times out, and runs when the server
/// resumes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_stored_after_the_server_resumes_is_cleaned_up() {
    let proxied = Proxied::start();
    let lock = proxied.client("");
    let server = &proxied.server;
    warm_up(&lock).await;
    run_command(server, &["CONFIG", "RESETSTAT"]);
    server.process().stop().unwrap();
    let sent = proxied.proxy.rule(Rule::requests("PX"));
    let result = lock.acquire(with_op_timeout(KEY, 300).timeout(ms(200))).await;
    sent.wait(1, TEST_TIMEOUT).unwrap();
    assert!(result.is_err() && sent.count() == 1, "{result:?} after {} sets", sent.count());
    server.process().resume().unwrap();
    eventually(PROMPTLY, "the server executes the SET", || executed_set(server)).await;
    eventually(ms(5_000), "the claim is cleaned up", || is_free(server, KEY)).await;
    must_try_acquire(&lock, long_lived(KEY), "the claim is cleaned up")
        .await
        .release()
        .await
        .unwrap();
    wait_until_idle(&lock).await;
    wait_until_empty(server).await;
}

/// The proxy delays the `SET` until after the first cleanup attempt.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_that_arrives_after_its_cleanup_is_still_released() {
    let proxied = Proxied::start();
    let lock = proxied.client("");
    let server = &proxied.server;
    warm_up(&lock).await;
    run_command(server, &["CONFIG", "RESETSTAT"]);
    let late = Rule::requests("PX").act(Action::Delay(ms(1_200))).times(1);
    let late = proxied.proxy.rule(late);
    let result = lock.acquire(with_op_timeout(KEY, 200).timeout(ms(100))).await;
    late.wait(1, TEST_TIMEOUT).unwrap();
    assert!(result.is_err() && late.count() == 1, "{result:?}");
    wait_until_idle(&lock).await;
    assert!(is_free(server, KEY), "the SET arrived too early");
    eventually(TEST_TIMEOUT, "the SET arrives", || executed_set(server)).await;
    eventually(ms(5_000), "the claim is cleaned up", || is_free(server, KEY)).await;
}
