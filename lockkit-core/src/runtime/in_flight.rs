//! A request to a store that any thread can poll.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::background;
use crate::types::{Error, Result};
use crate::util::rounded;
use crate::util::waker::catching_panics;

/// A future that is always polled and dropped in the context of the background runtime.
///
/// Its timers and sockets are registered with that runtime. A background task can therefore take
/// over polling from the caller at any time, even after the caller's runtime has shut down.
pub(crate) struct InFlight<T: 'static> {
    future: Option<Pin<Box<dyn Future<Output = Result<T>> + Send>>>,
    /// The caller's most recent waker, and a wrapper around that waker that catches its panics.
    waker: Option<(Waker, Waker)>,
}

/// How long a request may overrun its timeout before it is cancelled.
const GRACE: Duration = Duration::from_millis(50);

impl<T: 'static> InFlight<T> {
    pub(crate) fn new(future: impl Future<Output = Result<T>> + Send + 'static) -> Self {
        Self { future: Some(Box::pin(future)), waker: None }
    }

    /// Polls the request. Must not be called again after it has returned `Ready`.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<T>> {
        let Some(future) = &mut self.future else { return Poll::Pending };
        let _context = background::context();
        // Wrap the caller's waker: the background runtime calls it, and a panic in the waker must
        // not unwind into that runtime.
        let waker = match &self.waker {
            _ if background::on_background_runtime() => cx.waker(),
            Some((original, wrapper)) if original.will_wake(cx.waker()) => wrapper,
            _ => &self.waker.insert((cx.waker().clone(), catching_panics(cx.waker()))).1,
        };
        let cx = &mut Context::from_waker(waker);
        // A backend panic must not stop the background runtime or skip the claim's cleanup.
        let polled = catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(cx)));
        let result = match polled {
            Ok(polled) => std::task::ready!(polled),
            Err(_) => Err(Error::unavailable("the backend panicked; this is a bug in the backend")),
        };
        self.future = None;
        Poll::Ready(result)
    }

    /// Runs the request to completion on the background runtime. If it takes longer than `timeout`
    /// plus [`GRACE`], it is cancelled, and the store may or may not execute it.
    pub(crate) async fn finish(mut self, timeout: Duration) -> Result<T> {
        let limit = timeout + GRACE;
        match tokio::time::timeout(limit, std::future::poll_fn(|cx| self.poll(cx))).await {
            Ok(result) => result,
            Err(_) => Err(Error::unavailable(format!(
                "request to the store timed out: no response within {timeout:?}",
                timeout = rounded(timeout)
            ))),
        }
    }
}

impl<T: 'static> Drop for InFlight<T> {
    fn drop(&mut self) {
        if let Some(future) = self.future.take() {
            background::drop_in_context(future);
        }
    }
}

impl<T: 'static> fmt::Debug for InFlight<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("InFlight")
    }
}
