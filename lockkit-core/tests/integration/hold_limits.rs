//! `min_hold` and `max_hold` when requests fail or guards go unused.

use std::time::Duration;

use lockkit_core::testing::{Fault, Op};
use lockkit_core::{DistributedLock, LockExt, Memory, Request, Stage, Which};

use crate::common::{MS, eventually, fixture};

#[tokio::test]
async fn a_lost_response_does_not_shorten_min_hold() {
    let fixture = fixture();
    let start = std::time::Instant::now();
    let request = Request::new("k").ttl(MS(300)).min_hold(MS(500));
    let guard = fixture.faulty.acquire(request).await.unwrap();
    fixture.faulty.next(Op::Linger, Fault::LoseAnswer);
    fixture.faulty.next(Op::Linger, Fault::Refuse);
    assert!(guard.release().await.is_err());
    let next = fixture.other.acquire(Request::new("k").timeout(MS(3000))).await.unwrap();
    assert!(start.elapsed() >= MS(500), "free after {:?}", start.elapsed());
    next.release().await.unwrap();
}

/// The engine normally repeats the release to undo an in-doubt attempt. That would also delete the
/// claim kept for `min_hold`, which has the same token.
#[tokio::test]
async fn an_in_doubt_attempt_does_not_shorten_min_hold() {
    let fixture = fixture();
    fixture.faulty.set_late_effects(Duration::MAX);
    let request = Request::new("k").ttl(MS(1200)).min_hold(MS(1500));
    fixture.faulty.next(Op::Attempt(Stage::First), Fault::Refuse);
    let start = std::time::Instant::now();
    let guard = fixture.faulty.acquire(request).await.unwrap();
    guard.release().await.unwrap();
    let next = fixture.other.acquire(Request::new("k").timeout(MS(5000))).await.unwrap();
    assert!(start.elapsed() >= MS(1500), "free after {:?}", start.elapsed());
    next.release().await.unwrap();
}

/// A renewal that arrives after the release would keep the key locked for another TTL.
#[tokio::test]
async fn an_in_doubt_renewal_does_not_extend_min_hold() {
    let fixture = fixture();
    fixture.faulty.set_late_effects(Duration::MAX);
    fixture.faulty.next(Op::Renew, Fault::Hang);
    let request = Request::new("k").ttl(MS(1200)).op_timeout(MS(60)).min_hold(MS(1100));
    let guard = fixture.faulty.acquire(request).await.unwrap();
    eventually("the hung renewal is retried", || fixture.faulty.count(Op::Renew) > 1).await;
    guard.release().await.unwrap();
    assert_eq!(fixture.faulty.count(Op::Release), 0, "released before `min_hold` elapsed");
    eventually("a release follows `min_hold`", || fixture.faulty.count(Op::Release) > 0).await;
}

/// Renewals must continue even if `max_hold` is shorter than the TTL, to detect a forced release.
#[tokio::test]
async fn max_hold_does_not_disable_renewal() {
    let memory = Memory::new();
    let request = Request::new("k").ttl(MS(3000)).max_hold(MS(2900));
    let guard = memory.acquire(request).await.unwrap();
    assert!(memory.force_release(guard.key(), Which::Whoever).await.unwrap());
    let lost = tokio::time::timeout(MS(2500), guard.lost())
        .await
        .expect("the loss should precede `max_hold`");
    assert_eq!(lost.reason.reason(), "gone");
}

/// A failed release must be retried, or the key would stay locked for the rest of its TTL.
#[tokio::test]
async fn the_key_is_free_soon_after_max_hold() {
    let fixture = fixture();
    let request = Request::new("k").ttl(Duration::from_secs(60)).max_hold(MS(50));
    let guard = fixture.faulty.acquire(request).await.unwrap();
    fixture.faulty.next(Op::Release, Fault::Refuse);
    guard.lost().await;
    fixture.assert_free("k").await;
}

/// `min_hold` applies only to locks under which work was done.
#[tokio::test]
async fn min_hold_does_not_apply_to_an_unused_guard() {
    let fixture = fixture();
    let _busy = fixture.other.acquire("b").await.unwrap();
    let long = Request::new("a").min_hold(Duration::from_secs(3600));
    let both = LockExt::all(&*fixture.faulty, [long, Request::new("b").timeout(MS(50))]);
    assert!(both.await.unwrap_err().is_not_acquired());
    fixture.assert_free("a").await;
}

/// Both guards belong to one claim, and work was done under the first.
#[tokio::test]
async fn an_unused_guard_does_not_cancel_min_hold_of_a_used_one() {
    let fixture = fixture();
    let _busy = fixture.other.acquire("b").await.unwrap();
    let long = || Request::new("a").owner("o").min_hold(Duration::from_secs(3600));
    let guard = fixture.faulty.acquire(long()).await.unwrap();
    let both = LockExt::all(&*fixture.faulty, [long(), Request::new("b").timeout(MS(50))]);
    assert!(both.await.unwrap_err().is_not_acquired());
    guard.release().await.unwrap();
    let next = fixture.other.acquire(Request::new("a").timeout(MS(300))).await;
    assert!(next.is_err_and(|e| e.is_not_acquired()), "released before `min_hold` elapsed");
}
