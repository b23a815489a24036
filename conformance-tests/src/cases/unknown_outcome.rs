//! Unknown outcomes: a request without a response may have taken effect, or may still do so.

use std::time::Duration;

use lockkit_core::{DistributedLock, Error, LockExt, Stage};

use crate::cases::case::case_group;
use crate::faulty::{Fault, Faulty, LogEntry, Op};
use crate::fixture::check::{
    assert_valid_for, expect_error, in_time, must_acquire, release, strictly_within, timed, within,
};
use crate::fixture::context::{SLACK, Test, WAIT_LIMIT};
use crate::fixture::eventually::eventually;
use crate::fixture::simulated::now;
use crate::fixture::timing::{check_elapsed, stretched};

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "unknown_outcome";
    acquire_recovers_its_claim_after_a_lost_response(modes);
    try_with_a_lost_response_leaves_no_claim;
    hanging_acquire_returns_in_time_and_is_cleaned_up;
    hanging_try_returns_in_time_and_is_cleaned_up;
    grant_received_after_its_deadline_is_discarded [Expires];
    release_with_a_lost_response_frees_the_key;
    hanging_release_is_reported_and_retried;
    failing_release_frees_the_key_later;
    failed_release_clears_local_state;
    client_recovers_after_an_outage engine;
    unresponsive_store_does_not_block_callers engine;
}

fn logged_attempts(client: &Faulty) -> Vec<LogEntry> {
    client.log().into_iter().filter(|e| matches!(e.op, Op::Attempt(_))).collect()
}

async fn wait_for_cleanup(client: &Faulty) {
    let done = || client.core().cleaning_up() == 0 && client.core().waiting() == 0;
    eventually(WAIT_LIMIT, "cleanup finishes", done).await;
}

/// Long enough to distinguish cleanup from expiry, but no longer: after a request with an unknown
/// outcome, the client keeps cleaning up for as long as the claim could exist.
fn ttl() -> Duration {
    stretched(Duration::from_secs(4))
}

/// Asserts that another client acquires the key well before its TTL ends.
async fn assert_freed_before_expiry(t: &Test, key: &str, why: &str) {
    let client = t.client().await;
    let next = client.acquire(t.request(key).ttl(t.long_ttl()));
    let limit = ttl() / 2;
    release(&strictly_within(limit, why, next).await.expect("acquire failed")).await;
}

async fn acquire_recovers_its_claim_after_a_lost_response(t: Test, mode: lockkit_core::Mode) {
    for fault in [Fault::LoseAnswer, Fault::HangAfter] {
        let key = t.key("a");
        let client = t.faulty().await;
        client.next(Op::Attempt(Stage::First), fault.clone());
        let request = t.request_with_mode(&key, mode).ttl(t.long_ttl());
        let request = request.op_timeout(Duration::from_millis(600));
        let what = format!("the retry recognizes its own claim after {fault:?}");
        let guard = within(Duration::from_secs(3), &what, must_acquire(&*client, request)).await;
        let tokens: Vec<_> = logged_attempts(&client).iter().map(|e| e.token).collect();
        assert!(tokens.len() >= 2 && tokens.iter().all(|token| *token == guard.token()));
        release(&guard).await;
        assert_freed_before_expiry(&t, &key, "the recovered claim is released").await;
    }
}

async fn try_with_a_lost_response_leaves_no_claim(t: Test) {
    let key = t.key("a");
    let client = t.faulty().await;
    client.next(Op::Attempt(Stage::Try), Fault::LoseAnswer);
    let result = client.try_acquire(t.request(&key).ttl(ttl())).await;
    match result {
        Ok(Some(guard)) => release(&guard).await,
        Err(Error::Unavailable(_)) => {}
        other => panic!("expected a grant or `Unavailable`: {other:?}"),
    }
    assert_freed_before_expiry(&t, &key, "a try with a lost response is cleaned up").await;
}

async fn hanging_acquire_returns_in_time_and_is_cleaned_up(t: Test) {
    for fault in [Fault::Hang, Fault::HangAfter, Fault::DelayAnswer(Duration::from_millis(700))] {
        let key = t.key("a");
        let client = t.faulty().await;
        client.all(&fault);
        let wait = Duration::from_millis(300);
        let request = t.short_request_with_default_op_timeout(&key).ttl(ttl()).timeout(wait);
        let (_, result) = in_time(wait, client.acquire(request)).await;
        let refusal = expect_error(result, "an acquire that hangs");
        assert!(refusal.is_retryable(), "{refusal:?}");
        client.all(&Fault::None);
        assert_freed_before_expiry(&t, &key, &format!("an acquire with {fault:?} is cleaned up"))
            .await;
        wait_for_cleanup(&client).await;
    }
}

async fn hanging_try_returns_in_time_and_is_cleaned_up(t: Test) {
    for fault in [Fault::Hang, Fault::HangAfter] {
        let key = t.key("a");
        let client = t.faulty().await;
        client.next(Op::Attempt(Stage::Try), fault.clone());
        let wait = Duration::from_millis(200);
        let request = t.request(&key).ttl(ttl()).op_timeout(wait);
        let (_, result) = in_time(wait, client.try_acquire(request)).await;
        let refusal = expect_error(result, "a try that hangs");
        assert!(matches!(refusal, Error::Unavailable(_)), "{refusal:?}");
        assert_freed_before_expiry(&t, &key, &format!("a try with {fault:?} is cleaned up")).await;
    }
}

async fn grant_received_after_its_deadline_is_discarded(t: Test) {
    let key = t.key("a");
    let client = t.faulty().await;
    // The local deadline has passed by the time the response is read.
    client.next(
        Op::Attempt(Stage::First),
        Fault::DelayAnswer(t.short_ttl() - Duration::from_millis(3)),
    );
    let first_response = now() + t.short_ttl();
    let guard = must_acquire(&*client, t.short_request(&key).op_timeout(t.short_ttl() * 4)).await;
    assert_valid_for(&guard, first_response, t.short_ttl() / 2);
    assert!(logged_attempts(&client).len() >= 2, "the late response was accepted as a grant");
    release(&guard).await;
}

async fn release_with_a_lost_response_frees_the_key(t: Test) {
    let key = t.key("a");
    let client = t.faulty().await;
    let guard = must_acquire(&*client, t.request(&key).ttl(t.long_ttl())).await;
    client.next(Op::Release, Fault::LoseAnswer);
    match guard.release().await {
        Ok(()) | Err(Error::Unavailable(_)) => {}
        other => panic!("expected success or `Unavailable`: {other:?}"),
    }
    assert!(!guard.is_held());
    assert_freed_before_expiry(&t, &key, "a release with a lost response frees the key").await;
    wait_for_cleanup(&client).await;
    guard.release().await.expect("the second release failed after cleanup");
    assert!(guard.loss().is_none(), "a lost release response was reported as a loss");
}

async fn hanging_release_is_reported_and_retried(t: Test) {
    for fault in [Fault::Hang, Fault::HangAfter] {
        let key = t.key("a");
        let client = t.faulty().await;
        // Connect first: an attempt that times out prolongs the cleanup by a TTL.
        release(&must_acquire(&*client, t.request(&key).ttl(ttl())).await).await;
        let limit = Duration::from_millis(200);
        let guard = must_acquire(&*client, t.request(&key).ttl(ttl()).op_timeout(limit)).await;
        client.next(Op::Release, fault.clone());
        let (_, result) = in_time(limit, guard.release()).await;
        let error = expect_error(result, "a release that hangs");
        assert!(matches!(error, Error::Unavailable(_)), "{error:?}");
        assert_freed_before_expiry(&t, &key, &format!("a release with {fault:?} is retried")).await;
        wait_for_cleanup(&client).await;
        guard.release().await.expect("the second release failed after cleanup");
    }
}

async fn failing_release_frees_the_key_later(t: Test) {
    let key = t.key("a");
    let client = t.faulty().await;
    let other = t.client().await;
    let guard = must_acquire(&*client, t.request(&key).ttl(t.long_ttl())).await;
    client.every(Op::Release, Fault::Refuse);
    drop(guard);
    let next = tokio::spawn(other.acquire(t.request(&key)));
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(!next.is_finished(), "the key was freed although every release failed");
    client.every(Op::Release, Fault::None);
    let next = next.await.unwrap();
    release(&next.expect("the failed release was not retried")).await;
}

async fn failed_release_clears_local_state(t: Test) {
    let key = t.key("a");
    let client = t.faulty().await;
    let guard = must_acquire(&*client, t.short_request(&key).owner("job-7")).await;
    client.all(&Fault::Refuse);
    assert!(guard.release().await.is_err());
    client.all(&Fault::None);
    let next = client.acquire(t.short_request(&key).owner("job-7"));
    let next =
        within(t.short_ttl() * 2 + SLACK, "the owner acquires again after a failed release", next)
            .await;
    let next = next.expect("acquire failed");
    assert_ne!(next.token(), guard.token(), "a released claim was re-entered");
    release(&next).await;
}

async fn client_recovers_after_an_outage(t: Test) {
    let key = t.key("a");
    let client = t.faulty().await;
    let guard = must_acquire(
        &*client,
        t.short_request_with_default_op_timeout(&key).ttl(t.short_ttl() * 3),
    )
    .await;
    client.all(&Fault::Hang);
    tokio::time::sleep(t.short_ttl()).await;
    client.all(&Fault::None);
    tokio::time::sleep(t.short_ttl() * 3).await;
    assert!(guard.is_held(), "not renewed after the outage: {:?}", guard.loss());
    release(&guard).await;
    for _ in 0..3 {
        release(&must_acquire(&*client, t.short_request(&key)).await).await;
    }
}

/// When the store never responds, acquires time out and the holder reports its loss on time.
async fn unresponsive_store_does_not_block_callers(t: Test) {
    let client = t.faulty().await;
    let held =
        must_acquire(&*client, t.short_request_with_default_op_timeout(&t.key("held"))).await;
    client.all(&Fault::Hang);
    let wait = Duration::from_millis(400);
    let common = t.key("common");
    let tasks: Vec<_> = (0..20)
        .map(|n| {
            let key = if n % 2 == 0 { common.clone() } else { t.key("own") };
            let acquire =
                client.acquire(t.short_request_with_default_op_timeout(&key).timeout(wait));
            tokio::spawn(async move { timed(acquire).await })
        })
        .collect();
    for task in tasks {
        let (took, result) = task.await.unwrap();
        assert!(result.is_err(), "granted by an unresponsive store");
        check_elapsed(
            took,
            wait + Duration::from_millis(150),
            "an acquire times out without a response",
        );
    }
    within(t.short_ttl() + SLACK, "the loss is reported without a response", held.lost()).await;
}
