//! Resuming from a system suspend: the clock has advanced, but no timer has fired yet.

use std::task::Poll;
use std::time::Duration;

use crate::common::{LIMIT, MS, timed};
use conformance_tests::stall_time;
use lockkit_core::{Clock, LockExt, LossReason, Memory, Request, Settings};

#[tokio::test]
async fn the_first_check_after_a_suspend_detects_the_loss() {
    let clock = Clock::adjustable();
    let memory = Memory::with(Settings::default(), clock.clone());
    let guard = memory.acquire("k").await.unwrap();
    assert!(guard.is_held());
    clock.advance(Duration::from_secs(300));
    assert!(!guard.is_held());
    assert!(
        guard.loss().is_some(),
        "no loss was recorded, so a late renewal could revive the lock"
    );
    assert_eq!(guard.remaining(), Duration::ZERO);
    let lost = guard.lost().await;
    assert!(matches!(lost.reason, LossReason::Expired { .. }));
    assert!(guard.release().await.unwrap_err().is_lost());
}

#[tokio::test]
async fn a_task_awaiting_the_loss_is_woken() {
    let clock = Clock::adjustable();
    let memory = Memory::with(Settings::default(), clock.clone());
    let guard = memory.acquire(Request::new("k").ttl(MS(3000))).await.unwrap();
    let waiting = tokio::spawn(guard.lost());
    // The first call starts the monitor that records stalls of this process.
    stall_time(Duration::ZERO);
    // Let the task start waiting, then simulate a suspend. The renewal timer fires within TTL/3.
    tokio::task::yield_now().await;
    clock.advance(MS(3000));
    let (lost, took) = timed(tokio::time::timeout(LIMIT, waiting)).await;
    assert_eq!(lost.expect("the task should be woken").unwrap().reason.reason(), "expired");
    // The limit is strict, because the timer of the original deadline fires soon after it.
    assert!(took < MS(2500) + stall_time(took), "{took:?}");
}

/// After the suspend, the working task resumes before the watchdog.
#[tokio::test]
async fn work_is_not_polled_after_the_deadline() {
    let clock = Clock::adjustable();
    let memory = Memory::with(Settings::default(), clock.clone());
    let mut steps = 0;
    let work = std::future::poll_fn(|cx| {
        steps += 1;
        // Simulate a pause longer than the TTL.
        clock.advance(Duration::from_secs(300));
        cx.waker().wake_by_ref();
        if steps < 3 { std::task::Poll::Pending } else { std::task::Poll::Ready(()) }
    });
    let stopped = memory.with("k", |_guard| work).await;
    assert!(stopped.unwrap_err().is_lost());
    assert_eq!(steps, 1, "the work continued without the lock");
}

#[tokio::test]
async fn lost_checks_the_clock_on_every_poll() {
    let clock = Clock::adjustable();
    let memory = Memory::with(Settings::default(), clock.clone());
    let guard = memory.acquire("k").await.unwrap();
    let mut lost = std::pin::pin!(guard.lost());
    let mut poll_once =
        async || std::future::poll_fn(|cx| Poll::Ready(lost.as_mut().poll(cx))).await;
    assert!(poll_once().await.is_pending());
    clock.advance(Duration::from_secs(300));
    assert!(poll_once().await.is_ready(), "the poll did not detect the expired deadline");
}

#[tokio::test]
async fn a_grant_that_expired_during_a_suspend_is_rejected() {
    let clock = Clock::adjustable();
    clock.advance(Duration::from_secs(60));
    // The store uses the real clock, which is a minute behind. This simulates a pause between
    // receiving the response and processing it.
    let memory = Memory::with(Settings::default(), clock);
    let error = memory.try_acquire("k").await.unwrap_err();
    assert_eq!(error.reason(), "unavailable");
    assert!(error.to_string().contains("after its lease had expired"), "{error}");
}
