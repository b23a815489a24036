//! The event stream, and the gauges that are derived from it.

use std::time::Duration;

use crate::common::{LIMIT, MS, fixture, poll_up_to};
use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::faulty::{Fault, Op};
use lockkit_core::{DistributedLock, EventKind, LockExt, Request, Stage};

/// Computes the numbers of waiters and held locks from `events`.
pub(crate) fn gauges(events: impl IntoIterator<Item = EventKind>) -> (i32, i32) {
    let mut waiting = 0;
    let mut held = 0;
    for kind in events {
        match kind {
            EventKind::Waiting => waiting += 1,
            EventKind::Acquired { after_waiting, .. } => {
                waiting -= i32::from(after_waiting);
                held += 1;
            }
            EventKind::Reentered { waiter } => waiting -= i32::from(waiter.is_some()),
            EventKind::AcquireFailed { after_waiting, .. }
            | EventKind::AcquireCancelled { after_waiting, .. } => {
                waiting -= i32::from(after_waiting);
            }
            EventKind::Released { .. }
            | EventKind::ReleaseMismatch { .. }
            | EventKind::ReleaseGivenUp { .. }
            | EventKind::Lost { .. } => held -= 1,
            _ => {}
        }
    }
    (waiting, held)
}

#[tokio::test(start_paused = true)]
async fn gauges_return_to_zero() {
    let fixture = fixture();
    let lock = &fixture.faulty;
    let mut events = lock.core().events();
    let request = || Request::new("k").ttl(MS(600)).timeout(MS(5000));
    let take = async || lock.acquire(request()).await.unwrap();

    let minute = Duration::from_secs(60);
    let held = lock.acquire(request().ttl(minute)).await.unwrap();
    assert!(lock.acquire(request().timeout(MS(60))).await.is_err());
    assert!(lock.try_acquire(request()).await.unwrap().is_none());
    drop(poll_up_to(lock.acquire(request()), 1).await.unwrap_err());
    assert!(poll_up_to(lock.acquire(request()), 0).await.is_err());
    held.release().await.unwrap();

    // Expiry, forced release, a lost release response, and releases that never succeed.
    let unrenewed = lock.acquire(request().renew(false)).await.unwrap();
    unrenewed.lost().await;
    let forced = take().await;
    lock.force_release(forced.key(), lockkit_core::Which::Whoever).await.unwrap();
    assert!(forced.release().await.unwrap_err().is_lost());
    let unacknowledged = lock.acquire(request().ttl(minute)).await.unwrap();
    lock.next(Op::Release, Fault::LoseAnswer);
    assert!(unacknowledged.release().await.is_err());
    unacknowledged.release().await.unwrap();
    let never = take().await;
    lock.every(Op::Release, Fault::Refuse);
    assert!(never.release().await.is_err());
    let denied = lock.acquire(request()).await;
    lock.every(Op::Release, Fault::Deny);
    assert!(denied.unwrap().release().await.is_err());
    lock.every(Op::Release, Fault::None);

    // Re-entry, an acquire that fails immediately, and a holder that panics.
    let owned = || request().owner("me");
    let first = lock.acquire(owned()).await.unwrap();
    drop(lock.acquire(owned()).await.unwrap());
    drop(first);
    lock.next(Op::Attempt(Stage::First), Fault::Deny);
    assert!(lock.acquire(request()).await.is_err());
    let guard = take().await;
    let panicked = tokio::spawn(async move {
        let _guard = guard;
        panic!("intentional panic");
    });
    assert!(panicked.await.is_err());

    eventually(Strict(LIMIT), "the cleanup finishes", || lock.core().cleaning_up() == 0).await;
    assert_eq!(gauges(std::iter::from_fn(|| Some(events.try_recv()?.kind))), (0, 0));
    assert_eq!(events.missed(), 0);
}

#[tokio::test]
async fn warnings_emitted_before_subscribing_are_retained() {
    let memory = lockkit_core::Memory::new();
    memory.core().warn("early warning");
    memory.core().warn("early warning");
    let mut events = memory.core().events();
    memory.core().warn("late warning");
    assert_eq!(memory.core().warnings().len(), 2);
    let event = events.recv().await.unwrap();
    assert!(matches!(event.kind, EventKind::Warning { message } if &*message == "late warning"));
}
