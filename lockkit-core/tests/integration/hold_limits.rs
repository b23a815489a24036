//! `min_hold` and `max_hold` when requests fail or guards go unused.

use std::time::Duration;

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::faulty::{Fault, Op};
use lockkit_core::testing::TestLock;
use lockkit_core::{DistributedLock, LockExt, Request, Stage, Which};

use crate::common::{LIMIT, MS, fixture, timed};

#[tokio::test(start_paused = true)]
async fn a_lost_response_does_not_shorten_min_hold() {
    let fixture = fixture();
    let request = Request::new("k").ttl(MS(300)).min_hold(MS(500));
    let guard = fixture.faulty.acquire(request).await.unwrap();
    fixture.faulty.next(Op::Linger, Fault::LoseAnswer);
    fixture.faulty.next(Op::Linger, Fault::Refuse);
    assert!(guard.release().await.is_err());
    fixture.assert_expires_in("k", MS(500)).await;
}

#[tokio::test(start_paused = true)]
async fn a_retried_release_reports_a_claim_that_is_gone_before_min_hold_ends() {
    let fixture = fixture();
    let guard = fixture.faulty.acquire(Request::new("k").min_hold(MS(500))).await.unwrap();
    assert!(fixture.other.force_release(guard.key(), Which::Whoever).await.unwrap());
    fixture.faulty.next(Op::Linger, Fault::Refuse);
    assert!(guard.release().await.is_err());
    // This call waits for the retry.
    let result = guard.release().await;
    assert!(matches!(result, Err(lockkit_core::Error::Lost(_))), "{result:?}");
}

/// The engine normally repeats the release to undo an in-doubt attempt. That would also delete the
/// claim kept for `min_hold`, which has the same token.
#[tokio::test(start_paused = true)]
async fn an_in_doubt_attempt_does_not_shorten_min_hold() {
    let fixture = fixture();
    fixture.faulty.set_late_effects(Duration::MAX);
    let request = Request::new("k").ttl(MS(1200)).min_hold(MS(1500));
    fixture.faulty.next(Op::Attempt(Stage::First), Fault::Refuse);
    let guard = fixture.faulty.acquire(request).await.unwrap();
    guard.release().await.unwrap();
    fixture.assert_expires_in("k", MS(1500)).await;
}

/// A renewal that arrives after the release would keep the key locked for another TTL.
#[tokio::test(start_paused = true)]
async fn an_in_doubt_renewal_does_not_extend_min_hold() {
    let fixture = fixture();
    fixture.faulty.set_late_effects(Duration::MAX);
    fixture.faulty.next(Op::Renew, Fault::Hang);
    let request = Request::new("k").ttl(MS(1200)).op_timeout(MS(60)).min_hold(MS(1100));
    let guard = fixture.faulty.acquire(request).await.unwrap();
    eventually(Strict(LIMIT), "the hung renewal is retried", || {
        fixture.faulty.count(Op::Renew) > 1
    })
    .await;
    guard.release().await.unwrap();
    assert_eq!(fixture.faulty.count(Op::Release), 0, "released before `min_hold` elapsed");
    eventually(Strict(LIMIT), "a release follows `min_hold`", || {
        fixture.faulty.count(Op::Release) > 0
    })
    .await;
    assert_eq!(fixture.sent_at(Op::Release), [MS(1100)]);
}

/// Renewals must continue even if `max_hold` is shorter than the TTL, to detect a forced release.
#[tokio::test(start_paused = true)]
async fn max_hold_does_not_disable_renewal() {
    let memory = TestLock::new();
    let request = Request::new("k").ttl(MS(3000)).max_hold(MS(2900));
    let guard = memory.acquire(request).await.unwrap();
    assert!(memory.force_release(guard.key(), Which::Whoever).await.unwrap());
    let (lost, took) = timed(guard.lost()).await;
    assert_eq!(lost.reason.reason(), "gone");
    // The renewal is due after a third of the TTL, rounded down by up to 1/32.
    assert!((MS(968)..=MS(1000)).contains(&took), "{took:?}");
}

/// A failed release must be retried, or the key would stay locked for the rest of its TTL.
#[tokio::test(start_paused = true)]
async fn the_key_is_free_soon_after_max_hold() {
    let fixture = fixture();
    let request = Request::new("k").ttl(Duration::from_secs(60)).max_hold(MS(50));
    let guard = fixture.faulty.acquire(request).await.unwrap();
    fixture.faulty.next(Op::Release, Fault::Refuse);
    guard.lost().await;
    assert_eq!(fixture.elapsed(), MS(50));
    fixture.assert_free("k").await;
    // The first release waits for the safety margin of 602 ms.
    assert_eq!(fixture.sent_at(Op::Release), [MS(652), fixture.elapsed()]);
}

/// `min_hold` applies only to locks under which work was done.
#[tokio::test(start_paused = true)]
async fn min_hold_does_not_apply_to_an_unused_guard() {
    let fixture = fixture();
    let _busy = fixture.other.acquire("b").await.unwrap();
    let long = Request::new("a").min_hold(Duration::from_hours(1));
    let both = LockExt::all(&*fixture.faulty, [long, Request::new("b").timeout(MS(50))]);
    assert!(both.await.unwrap_err().is_not_acquired());
    fixture.assert_free("a").await;
}

/// Both guards belong to one claim, and work was done under the first.
#[tokio::test(start_paused = true)]
async fn an_unused_guard_does_not_cancel_min_hold_of_a_used_one() {
    let fixture = fixture();
    let _busy = fixture.other.acquire("b").await.unwrap();
    let long = || Request::new("a").owner("o").min_hold(Duration::from_hours(1));
    let guard = fixture.faulty.acquire(long()).await.unwrap();
    let both = LockExt::all(&*fixture.faulty, [long(), Request::new("b").timeout(MS(50))]);
    assert!(both.await.unwrap_err().is_not_acquired());
    guard.release().await.unwrap();
    let next = fixture.other.acquire(Request::new("a").timeout(MS(300))).await;
    assert!(next.is_err_and(|e| e.is_not_acquired()), "released before `min_hold` elapsed");
}
