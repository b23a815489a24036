//! Calls the application's wakers without letting their panics unwind into lockkit.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::{Wake, Waker};

use tokio::sync::Notify;

/// Wakes all waiting tasks, catching panics.
pub(crate) fn notify_all(notify: &Notify) {
    let _ = catch_unwind(AssertUnwindSafe(|| notify.notify_waiters()));
}

/// Calls `waker`, catching panics.
pub(crate) fn wake(waker: Option<Waker>) {
    if let Some(waker) = waker {
        let _ = catch_unwind(AssertUnwindSafe(|| waker.wake()));
    }
}

/// Wraps `waker` to catch its panics when other code calls it, such as tokio's timers and sockets.
pub(crate) fn catching_panics(waker: &Waker) -> Waker {
    struct CatchPanics(Waker);
    impl Wake for CatchPanics {
        fn wake(self: Arc<Self>) {
            self.wake_by_ref();
        }

        fn wake_by_ref(self: &Arc<Self>) {
            let _ = catch_unwind(AssertUnwindSafe(|| self.0.wake_by_ref()));
        }
    }
    Waker::from(Arc::new(CatchPanics(waker.clone())))
}
