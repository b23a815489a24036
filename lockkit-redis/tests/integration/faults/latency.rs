//! Delayed responses.

use conformance_tests::eventually;
use conformance_tests::servers::{Action, Hits, Rule};
use lockkit_core::{Key, Token, Which};

use super::*;

const KEY: &str = "order:lock:1001";

/// Counts fast-path attempts, which send `SET NX PX` together with `TIME`.
fn count_attempts(proxied: &Proxied) -> Hits {
    proxied.proxy.rule(Rule::requests("PX"))
}

/// RED-02.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_acquire_cancelled_in_flight_leaves_no_claim() {
    let proxied = Proxied::start();
    let lock = proxied.client("");
    warm_up(&lock).await;
    proxied.proxy.delay(Toward::Client, ms(200));
    let mut events = lock.core().events();
    let sent = count_attempts(&proxied);
    let acquiring = tokio::spawn(lock.acquire(long_lived(KEY).ttl(ms(3_000))));
    sent.wait(1, TEST_TIMEOUT).unwrap();
    // Cancel after the server has stored the claim but before the response arrives.
    eventually(PROMPTLY, "the server stores the claim", || !is_free(&proxied.server, KEY)).await;
    acquiring.abort();
    let _ = acquiring.await;
    let released = eventually(TEST_TIMEOUT, "released", || is_free(&proxied.server, KEY));
    strictly_within(ms(1_800), "released before it expires", released).await;
    let other = client(&proxied.server, "");
    let guard = must_try_acquire(&other, long_lived(KEY), "the cancelled claim was released").await;
    wait_until_idle(&lock).await;
    // Wait longer than the renewal interval, a third of the TTL.
    let unexpected =
        tokio::time::timeout(ms(1_200), wait_for_event(&mut events, "renewed", renewed)).await;
    assert!(unexpected.is_err(), "renewed without a holder");
    assert!(stores_claim(&proxied.server, &guard));
}

/// GEN-46.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_acquire_that_times_out_in_flight_does_not_block_others() {
    let proxied = Proxied::start();
    let lock = proxied.client("");
    let other = client(&proxied.server, SLOW_POLLS);
    warm_up(&lock).await;
    proxied.proxy.delay(Toward::Client, ms(1_000));
    let sent = count_attempts(&proxied);
    let acquiring = lock.acquire(with_op_timeout(KEY, 2_500).timeout(ms(300)));
    let acquiring = tokio::spawn(timed(acquiring));
    sent.wait(1, TEST_TIMEOUT).unwrap();
    eventually(PROMPTLY, "the server stores the claim", || !is_free(&proxied.server, KEY)).await;
    let waiting = spawn_waiter(&other, long_lived(KEY));
    let (result, took) = acquiring.await.unwrap();
    let error = result.expect_err("the response arrives after the timeout");
    assert!(error.is_retryable(), "{error}");
    assert!(is_on_time(took, ms(800)), "{took:?}");
    let guard = within(ms(4_000), "the other client acquires", waiting).await.unwrap();
    proxied.proxy.delay(Toward::Client, Duration::ZERO);
    wait_until_idle(&lock).await;
    assert!(guard.is_held() && stores_claim(&proxied.server, &guard));
}

/// With a 20 ms round trip, requests complete on the caller's runtime. Slower requests are handed
/// off to the background runtime.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_work_at_low_and_high_latency() {
    for one_way_ms in [10, 40, 200] {
        let proxied = Proxied::start();
        proxied.proxy.delay(Toward::Both, ms(one_way_ms));
        let lock = proxied.client("");
        let other = proxied.client("");
        let round_trip = ms(2 * one_way_ms);
        // The first acquisition opens the connection.
        must_acquire(&lock, long_lived("warm")).await.release().await.unwrap();
        let (guard, took) = timed(must_acquire(&lock, long_lived(KEY))).await;
        assert!(
            took >= round_trip && is_on_time(took, 2 * round_trip + SLACK),
            "{one_way_ms}: an acquire took {took:?}"
        );
        assert_busy(&other, long_lived(KEY), "held").await;
        let (_, took) = timed(assert_busy(&other, long_lived(KEY), "held")).await;
        assert!(is_on_time(took, 2 * round_trip + SLACK), "{one_way_ms}: a try took {took:?}");
        let waiting = spawn_waiter(&other, long_lived(KEY));
        wait_for_channels(&proxied.server, 1).await;
        let (released, took) = timed(guard.release()).await;
        released.unwrap();
        assert!(is_on_time(took, 2 * round_trip + SLACK), "{one_way_ms}: a release took {took:?}");
        let limit = 4 * round_trip + MAX_POLL + PROMPTLY;
        let next = within(limit, "the handover", waiting).await.unwrap();
        assert!(next.fence() > guard.fence());
        next.release().await.unwrap();
        eventually(TEST_TIMEOUT, "the claim is released", || is_free(&proxied.server, KEY)).await;
    }
}

/// The holder may have to open a connection before it can store its fencing token.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn inspection_and_forced_release_wait_for_a_delayed_fencing_token() {
    let proxied = Proxied::start();
    let lock = proxied.client("");
    let admin = client(&proxied.server, "");
    warm_up(&lock).await;
    admin.ping().await.unwrap();
    let delay_next_write = || {
        let write = Rule::requests(digest("RECORD_FENCE")).times(1);
        proxied.proxy.rule(write.act(Action::Delay(ms(250))))
    };

    let delayed = delay_next_write();
    let guard = must_acquire(&lock, long_lived("inspected")).await;
    let holder = admin.inspect(guard.key()).await.unwrap().unwrap();
    assert_eq!((holder.fence, delayed.count()), (guard.fence(), 1));

    let delayed = delay_next_write();
    let guard = must_acquire(&lock, long_lived("forced")).await;
    let removed = admin.force_release(guard.key(), Which::Fence(guard.fence().unwrap())).await;
    assert_eq!((removed.unwrap(), delayed.count()), (true, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_fencing_tokens_of_many_claims_are_stored_concurrently() {
    let proxied = Proxied::start();
    let lock = proxied.client("");
    let admin = client(&proxied.server, "");
    let first = must_acquire(&lock, long_lived("loads the script")).await;
    assert_eq!(admin.inspect(first.key()).await.unwrap().unwrap().fence, first.fence());
    proxied.proxy.delay(Toward::Client, ms(150));
    let acquires = (0..40).map(|n| must_acquire(&lock, long_lived(&format!("key{n}"))));
    for guard in futures_util::future::join_all(acquires).await {
        assert_eq!(admin.inspect(guard.key()).await.unwrap().unwrap().fence, guard.fence());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_that_is_kept_for_min_hold_stores_its_fencing_token() {
    let server = Redis::start().unwrap();
    let lock = client(&server, "");
    warm_up(&lock).await;
    let guard = must_acquire(&lock, long_lived(KEY).min_hold(ms(3_600_000))).await;
    guard.release().await.unwrap();
    let fence = format!(":f:{}:", guard.fence().unwrap());
    drop((guard, lock));
    let is_stored = || stored_value(&server, KEY).contains(&fence);
    eventually(TEST_TIMEOUT, "the fencing token is stored", is_stored).await;
}

/// A 0.1.0 client did not store its fencing token, and its `min_hold` exceeds its TTL.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn inspection_does_not_wait_for_a_claim_that_is_kept_beyond_its_ttl() {
    let proxied = Proxied::start();
    let value = format!("{}:t:30000:", Token::new());
    run_command(&proxied.server, &["SET", "lockkit:job", &value, "PX", "3600000"]);
    // A client that has not examined the server uses another variant of the script.
    let lock = proxied.client("");
    warm_up(&lock).await;
    let requests = proxied.proxy.rule(Rule::requests(digest("INSPECT")));
    let holder = lock.inspect(&Key::new("job").unwrap()).await.unwrap();
    assert_eq!((holder.unwrap().fence, requests.count()), (None, 2));
}
