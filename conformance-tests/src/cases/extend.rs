//! `Guard::extend`: one renewal on request.

use std::time::Duration;

use lockkit_core::blocking::Lock;
use lockkit_core::{Error, Guard, LossReason, Which};

use super::cancel::MAX_POLLS;
use super::runtimes::on_a_thread;
use crate::cases::case::case_group;
use crate::faulty::{Fault, Op};
use crate::fixture::check::{
    assert_busy, assert_excludes, assert_safe, expect_error, expect_lost, in_time, must_acquire,
    release, within,
};
use crate::fixture::context::{SLACK, Test};
use crate::fixture::polls::poll_times;

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "extend";
    outlives_the_original_ttl_and_still_expires [Expires] safety;
    fails_after_a_release_or_a_loss;
    is_limited_by_max_hold engine;
    cancellation_or_failure_keeps_the_lock [Expires] engine;
}

/// Asserts that the store still has the claim of `guard`.
pub(super) async fn must_extend(guard: &Guard, why: &str) {
    guard.extend().await.unwrap_or_else(|e| panic!("should be extended: {why}: {e}"));
}

async fn outlives_the_original_ttl_and_still_expires(t: Test) {
    let key = t.key("a");
    let ttl = t.short_ttl();
    let a = t.faulty().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.short_request(&key).renew(false)).await;
    let expired = tokio::spawn(tokio::time::sleep(ttl + t.granularity()));
    while !expired.is_finished() {
        tokio::time::sleep(ttl / 4).await;
        let deadline = guard.deadline();
        must_extend(&guard, "the claim has not expired").await;
        assert_unless_starved!(guard.deadline() > deadline, "the deadline did not move: {guard:?}");
        assert!(guard.remaining() <= ttl, "extensions add up to {:?}", guard.remaining());
    }
    let renewals = a.count(Op::Renew);
    assert_excludes([&guard], &*b, t.request(&key), "the claim was extended").await;
    let limit = ttl + t.granularity() + t.max_wake_latency();
    let next = within(limit, "an extended claim expires", must_acquire(&*b, t.request(&key))).await;
    assert_safe!(!guard.is_held(), "two holders");
    let lost = expect_lost(guard.extend().await, "an extension after expiry");
    assert_unless_starved!(matches!(lost.reason, LossReason::Expired { .. }), "{lost:?}");
    assert_eq!(a.count(Op::Renew), renewals, "an extension started automatic renewal");
    release(&next).await;
}

async fn fails_after_a_release_or_a_loss(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let request = t.request(&key).ttl(t.long_ttl());
    let lock = Lock::new(a.clone());
    let blocking_request = request.clone();
    on_a_thread(move || {
        let guard = lock.acquire(blocking_request).expect("acquire failed");
        guard.extend().expect("failed to extend a held lock");
        guard.release().expect("release failed");
        let error = expect_error(guard.extend(), "an extension after the release");
        assert!(matches!(error, Error::NotHeld(_)), "{error:?}");
    })
    .await;
    if !t.capabilities().forced_release {
        return;
    }
    let guard = must_acquire(&*a, request).await;
    assert!(b.force_release(guard.key(), Which::Whoever).await.expect("force_release failed"));
    let next = must_acquire(&*b, t.request(&key)).await;
    expect_lost(guard.extend().await, "an extension after a forced release");
    assert_safe!(!guard.is_held(), "two holders");
    must_extend(&next, "only a stale holder was extended").await;
    release(&next).await;
}

async fn is_limited_by_max_hold(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let max_hold = SLACK * 2;
    let guard = must_acquire(&*client, t.request(&key).max_hold(max_hold)).await;
    let deadline = guard.deadline();
    let extend_until_lost = async {
        while guard.extend().await.is_ok() {
            assert!(guard.deadline() <= deadline, "extended beyond max_hold");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    within(max_hold + SLACK, "max_hold ends the claim", extend_until_lost).await;
    let lost = expect_lost(guard.extend().await, "an extension after max_hold");
    assert!(matches!(lost.reason, LossReason::MaxHold), "{lost:?}");
}

async fn cancellation_or_failure_keeps_the_lock(t: Test) {
    let key = t.key("a");
    let a = t.faulty().await;
    let b = t.client().await;
    let op_timeout = SLACK * 2;
    let request = t.request(&key).ttl(t.normal_ttl()).op_timeout(op_timeout).renew(false);
    let guard = must_acquire(&*a, request).await;
    for polls in 0..MAX_POLLS {
        if let Some(extended) = poll_times(guard.extend(), polls).await.cancel() {
            extended.expect("an extension failed after cancelled ones");
            break;
        }
    }
    // Let a cancelled extension finish, so that it cannot move the deadline below.
    must_extend(&guard, "earlier extensions were only cancelled").await;
    let deadline = guard.deadline();
    // In simulated time, that renewal would otherwise also confirm the next extension.
    tokio::time::sleep(Duration::from_millis(1)).await;
    a.every(Op::Renew, Fault::LoseAnswer);
    let error = expect_error(in_time(op_timeout, guard.extend()).await.1, "a lost response");
    assert!(matches!(error, Error::Unavailable(_)), "{error:?}");
    assert_eq!(guard.deadline(), deadline, "an unconfirmed extension changed the deadline");
    a.every(Op::Renew, Fault::None);
    must_extend(&guard, "the store is available again").await;
    assert!(guard.deadline() > deadline, "the deadline did not move: {guard:?}");
    assert_busy(&*b, t.request(&key), "the claim is still held").await;
    release(&guard).await;
}
