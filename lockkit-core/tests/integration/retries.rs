//! Retries of attempts, and the errors reported when they are exhausted.

use std::num::NonZeroU32;
use std::sync::Arc;

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::faulty::{Fault, Faulty, Op};
use lockkit_core::testing::TestLock;
use lockkit_core::{DistributedLock, LockExt, Request, Stage};

use crate::common::{LIMIT, MS, fixture, timed, without_polling};

#[tokio::test(start_paused = true)]
async fn a_failed_request_is_retried_before_the_next_poll() {
    let lock = Faulty::new(Arc::new(TestLock::with_settings(without_polling())));
    lock.next(Op::Attempt(Stage::First), Fault::Refuse);
    lock.next(Op::Attempt(Stage::Wait), Fault::Refuse);
    let (acquired, took) = timed(lock.acquire("k")).await;
    assert!(acquired.is_ok(), "the retry waited for the poll: {acquired:?}");
    // The delays are 100 to 150 ms, and 100 to 225 ms.
    assert!((MS(200)..=MS(375)).contains(&took), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn failed_attempts_count_towards_the_limit() {
    let fixture = fixture();
    fixture.faulty.all(&Fault::Refuse);
    let request = Request::new("k").attempts(NonZeroU32::new(2).unwrap()).wait_forever();
    let acquire = tokio::time::timeout(MS(3000), fixture.faulty.acquire(request));
    let error = acquire.await.expect("the attempt limit should end the wait").unwrap_err();
    assert_eq!(error.reason(), "unavailable", "{error}");
}

#[tokio::test(start_paused = true)]
async fn the_second_attempt_is_delayed() {
    // A poll before the release would use up the second attempt.
    let memory = TestLock::with_settings(without_polling());
    let holder = memory.acquire("k").await.unwrap();
    let request = Request::new("k").attempts(NonZeroU32::new(2).unwrap());
    let waiter = memory.another_client();
    let waiting = tokio::spawn(waiter.acquire(request));
    eventually(Strict(LIMIT), "the waiter is queued", || waiter.core().waiting() == 1).await;
    holder.release().await.unwrap();
    let guard = waiting.await.unwrap().expect("the waiter should have an attempt left");
    guard.release().await.unwrap();
}

/// The timeout expires while the second attempt is in flight, but not yet overdue.
#[tokio::test(start_paused = true)]
async fn a_busy_key_on_a_slow_store_is_reported_as_busy() {
    let fixture = fixture();
    let _holder = fixture.other.acquire("k").await.unwrap();
    fixture.faulty.every(Op::Attempt(Stage::Wait), Fault::DelayAnswer(MS(3000)));
    let request = Request::new("k").timeout(MS(500)).op_timeout(MS(10_000));
    let error = fixture.faulty.acquire(request).await.unwrap_err();
    assert_eq!(error.reason(), "timeout", "{error}");
    assert_eq!(fixture.elapsed(), MS(500));
}

#[tokio::test(start_paused = true)]
async fn an_unresponsive_store_is_reported_even_with_a_short_timeout() {
    let fixture = fixture();
    fixture.faulty.all(&Fault::Hang);
    for timeout in [10, 30, 100].map(MS) {
        let (result, took) =
            timed(fixture.faulty.acquire(Request::new("k").timeout(timeout))).await;
        let error = result.unwrap_err();
        assert_eq!((error.reason(), took), ("unavailable", timeout), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_try_repeats_a_failed_attempt_with_the_same_token() {
    for fault in [Fault::Refuse, Fault::LoseAnswer] {
        let fixture = fixture();
        fixture.faulty.next(Op::Attempt(Stage::Try), fault);
        let guard = fixture.faulty.try_acquire("k").await.expect("the try was not repeated");
        let guard = guard.expect("the try mistook its own claim for another");
        let tokens: Vec<_> = fixture.faulty.log().iter().map(|request| request.token).collect();
        assert_eq!(tokens, [guard.token(); 2]);
        guard.release().await.unwrap();
        fixture.assert_clean().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_try_is_repeated_only_once_and_only_if_that_can_help() {
    let once = Request::new("k").attempts(NonZeroU32::MIN);
    for (fault, request, attempts, reason) in [
        (Fault::Refuse, Request::new("k"), 2, "unavailable"),
        (Fault::Refuse, once, 1, "unavailable"),
        (Fault::Deny, Request::new("k"), 1, "permission"),
    ] {
        let fixture = fixture();
        fixture.faulty.every(Op::Attempt(Stage::Try), fault);
        let error = fixture.faulty.try_acquire(request).await.unwrap_err();
        assert_eq!(error.reason(), reason, "{error}");
        assert_eq!(fixture.faulty.count(Op::Attempt(Stage::Try)), attempts);
    }
}

#[tokio::test(start_paused = true)]
async fn a_single_attempt_waits_for_the_store_until_its_timeout() {
    for (delay, succeeds, took) in [(0, true, 0), (3000, true, 3000), (9000, false, 5000)] {
        let fixture = fixture();
        fixture.faulty.next(Op::Attempt(Stage::Try), Fault::Delay(MS(delay)));
        let request = Request::new("k").attempts(NonZeroU32::MIN).timeout(MS(5000));
        let result = fixture.faulty.acquire(request).await;
        assert_eq!(result.is_ok(), succeeds, "{result:?}");
        assert_eq!(fixture.elapsed(), MS(took));
    }
}

#[tokio::test(start_paused = true)]
async fn errors_round_a_timeout_that_derives_from_the_ttl() {
    let fixture = fixture();
    let guard = fixture.faulty.acquire(Request::new("k").ttl(MS(10_000))).await.unwrap();
    fixture.faulty.all(&Fault::Hang);
    for error in [guard.extend().await.unwrap_err(), guard.release().await.unwrap_err()] {
        assert!(error.to_string().contains("timeout 1.7s"), "{error}");
    }
}

/// The failed attempt may still reach the store after the other holder has left.
#[tokio::test(start_paused = true)]
async fn a_repeated_try_on_a_busy_key_cleans_up_its_first_attempt() {
    let fixture = fixture();
    let _held = fixture.other.acquire("k").await.unwrap();
    fixture.faulty.next(Op::Attempt(Stage::Try), Fault::LoseAnswer);
    assert!(fixture.faulty.try_acquire("k").await.unwrap().is_none());
    eventually(Strict(LIMIT), "the first attempt is undone", || {
        fixture.faulty.count(Op::Release) > 0
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_try_outlasts_timeouts_only_for_a_longer_connect_timeout() {
    // Each attempt is cancelled 50 ms after its timeout, which for the first starts at the handoff.
    for (connect_timeout, succeeds, took) in [(None, false, 100), (Some(MS(20_000)), true, 500)] {
        let fixture = fixture();
        fixture.faulty.core().set_connect_timeout(connect_timeout);
        (0..3).for_each(|_| fixture.faulty.next(Op::Attempt(Stage::Try), Fault::Hang));
        let result = fixture.faulty.try_acquire(Request::new("k").op_timeout(MS(100))).await;
        assert_eq!(matches!(result, Ok(Some(_))), succeeds, "{result:?}");
        assert_eq!(fixture.elapsed(), MS(took));
    }
}

#[tokio::test(start_paused = true)]
async fn a_try_on_a_slow_connection_does_not_outlast_another_minimum_hold() {
    let fixture = fixture();
    let request = Request::new("k").min_hold(MS(1000));
    fixture.faulty.core().set_connect_timeout(Some(MS(20_000)));
    (0..15).for_each(|_| fixture.faulty.next(Op::Attempt(Stage::Try), Fault::Hang));
    fixture.other.with(request.clone(), |_| async {}).await.unwrap();

    let late = fixture.faulty.try_acquire(request.op_timeout(MS(100))).await;
    assert!(late.is_err(), "both simultaneous callers got the key: {late:?}");
}
