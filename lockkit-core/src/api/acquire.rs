//! The futures that `acquire` and `try_acquire` return.

use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use super::Guard;
use super::fence_order::FenceFloor;
use super::reentry::ExplicitOptions;
use super::weakened::Expectation;
use crate::driver::{Collected, LiveClaim};
use crate::machine::{Input, Status};
use crate::runtime::Scheduler;
use crate::types::{Error, Key, Result, Token, Wait};

/// The future returned by [`acquire`](crate::LockExt::acquire). It is `'static` and `Unpin`.
///
/// The timeout starts with the first poll. After it has completed, further polls return `Pending`.
///
/// It borrows nothing, so it can be stored or spawned. Its `Drop` handles cancellation, so no backend has
/// to.
#[derive(Debug)]
#[must_use = "futures do nothing unless polled"]
pub struct Acquire(State);

#[derive(Debug)]
enum State {
    /// The request is invalid. The first poll returns the error.
    Invalid(Error),
    Pending(PendingClaim),
    Completed,
}

#[derive(Debug)]
struct PendingClaim {
    live: Arc<LiveClaim>,
    floor: FenceFloor,
    expectation: Option<Box<Expectation>>,
    explicit: ExplicitOptions,
    /// Identifies the caller, if `live` is exchanged for another claim.
    caller: Token,
}

impl PendingClaim {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Guard>> {
        loop {
            match ready!(self.live.poll_acquire(self.caller, cx))? {
                Collected::Held(handle) => return Poll::Ready(Ok(Guard(handle))),
                Collected::Moved(live) => {
                    self.floor.move_to(live.claim.token);
                    self.live = live;
                }
            }
        }
    }

    /// Warns if the grant is weaker than the request, or its fencing token is out of order.
    fn check(self, guard: &Guard) {
        if let Some(expectation) = &self.expectation {
            expectation.check_min_hold();
        }
        if guard.token() != self.live.claim.token {
            self.explicit.check(self.floor.core(), &self.live, &guard.0.live);
        } else if let Some(expectation) = &self.expectation {
            expectation.check_ttl(guard);
        }
        self.floor.check(guard);
    }
}

impl Acquire {
    pub(super) fn new(
        live: Arc<LiveClaim>,
        floor: FenceFloor,
        expectation: Option<Box<Expectation>>,
        explicit: ExplicitOptions,
    ) -> Self {
        let caller = live.claim.token;
        Self(State::Pending(PendingClaim { live, floor, expectation, explicit, caller }))
    }

    /// An acquire that fails because its request is invalid.
    pub(super) fn invalid(error: Error) -> Self {
        Self(State::Invalid(error))
    }

    pub(crate) fn live(&self) -> Option<&Arc<LiveClaim>> {
        match &self.0 {
            State::Pending(pending) => Some(&pending.live),
            State::Invalid(_) | State::Completed => None,
        }
    }

    /// Returns the state before the completion. A claim in it is no longer cancelled on drop.
    fn complete(&mut self) -> State {
        mem::replace(&mut self.0, State::Completed)
    }

    /// Completes with an error if the request is invalid.
    fn ensure_valid(&mut self) -> Result<()> {
        if self.live().is_none()
            && let State::Invalid(error) = self.complete()
        {
            return Err(error);
        }
        Ok(())
    }

    /// Returns an error if the request is invalid or the future has already been polled.
    pub(crate) fn ensure_unstarted(&mut self) -> Result<()> {
        self.ensure_valid()?;
        match self.live() {
            Some(live) if live.status() == Status::New => Ok(()),
            _ => Err(Error::configuration(
                "`all` cannot take an acquire that has already been polled",
            )),
        }
    }

    /// Makes the acquire part of a call that begins now, so that a later `close` does not reject it.
    pub(crate) fn begin_call(&self) -> Result<()> {
        let Some(live) = self.live() else { return Ok(()) };
        live.check_client()?;
        live.outlast_close();
        Ok(())
    }

    /// Makes the first poll return `error`.
    pub(crate) fn reject(&self, error: Error) {
        if let Some(live) = self.live() {
            live.handle(Input::Reject(error));
        }
    }

    /// The key and the name of its client.
    pub(crate) fn target(&self) -> Option<(&Key, &str)> {
        self.live().map(|live| (&live.claim.key, live.client.name()))
    }

    pub(crate) fn wait(&self) -> Option<Wait> {
        self.live().map(|live| live.wait())
    }

    /// Whether the acquire ends with the store's first decision.
    pub(crate) fn is_try(&self) -> bool {
        self.live().is_some_and(|live| live.options().is_try())
    }

    /// The clock of the claim's client.
    pub(crate) fn scheduler(&self) -> Option<Scheduler> {
        self.live().map(|live| live.client.scheduler.clone())
    }

    /// Limits the wait to `limit` from now. Must be called before the first poll.
    pub(crate) fn end_within(&self, limit: Duration) {
        if let Some(live) = self.live() {
            live.handle(Input::LimitWait(live.now() + limit));
        }
    }
}

impl Future for Acquire {
    type Output = Result<Guard>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.ensure_valid()?;
        let State::Pending(pending) = &mut self.0 else { return Poll::Pending };
        let result = ready!(pending.poll(cx));

        if let State::Pending(pending) = self.complete()
            && let Ok(guard) = &result
        {
            pending.check(guard);
        }
        Poll::Ready(result)
    }
}

impl Drop for Acquire {
    fn drop(&mut self) {
        if let State::Pending(pending) = &self.0 {
            pending.live.cancel(pending.caller);
        }
    }
}

/// The future returned by [`try_acquire`](crate::LockExt::try_acquire). It resolves to `None` if
/// the key is busy.
#[derive(Debug)]
#[must_use = "futures do nothing unless polled"]
pub struct TryAcquire(Acquire);

impl TryAcquire {
    pub(crate) fn new(acquire: Acquire) -> Self {
        Self(acquire)
    }
}

impl Future for TryAcquire {
    type Output = Result<Option<Guard>>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Poll::Ready(match ready!(Pin::new(&mut self.0).poll(cx)) {
            Ok(guard) => Ok(Some(guard)),
            Err(error) if error.is_busy() => Ok(None),
            Err(error) => Err(error),
        })
    }
}
