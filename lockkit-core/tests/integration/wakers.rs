//! A panic in a caller's waker must not affect the background threads, which the whole process
//! shares.

use std::num::NonZeroU32;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use crate::common::{MS, real_fixture};
use conformance_tests::faulty::{Fault, Op};
use lockkit_core::{LockExt, Memory, Request, Stage};

struct Panics;

impl Wake for Panics {
    fn wake(self: Arc<Self>) {
        panic!("intentional panic in a waker");
    }
}

/// Polls `future` every 5 ms with a waker that panics.
async fn poll_with_panicking_waker<F: Future + Unpin>(mut future: F) -> F::Output {
    let waker = Waker::from(Arc::new(Panics));
    for _ in 0..1000 {
        if let Poll::Ready(output) = Pin::new(&mut future).poll(&mut Context::from_waker(&waker)) {
            return output;
        }
        tokio::time::sleep(MS(5)).await;
    }
    panic!("the future did not complete");
}

#[tokio::test]
async fn panicking_wakers_do_not_affect_locks() {
    if conformance_tests::passed_in_own_process() {
        return;
    }
    let fixture = real_fixture(Memory::new());
    // Woken by a timer on the background runtime.
    fixture.faulty.next(Op::Attempt(Stage::First), Fault::Delay(MS(20)));
    let guard = poll_with_panicking_waker(fixture.faulty.acquire("k")).await.unwrap();
    // Woken by the watchdog.
    poll_with_panicking_waker(Box::pin(guard.expiring(MS(29_600)))).await;
    // Woken by the task of a failed acquire, before its cleanup.
    let attempts = NonZeroU32::new(2).unwrap();
    let refused =
        poll_with_panicking_waker(fixture.faulty.acquire(Request::new("k").attempts(attempts)))
            .await;
    assert!(refused.unwrap_err().is_not_acquired());
    fixture.faulty.next(Op::Release, Fault::Delay(MS(20)));
    poll_with_panicking_waker(Box::pin(guard.release())).await.unwrap();
    fixture.assert_clean().await;
}
