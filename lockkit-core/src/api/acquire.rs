//! The futures that `acquire` and `try_acquire` return.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use super::Guard;
use super::fence_order::FenceFloor;
use super::weakened::Expectation;
use crate::driver::{Collected, LiveClaim};
use crate::machine::{Input, Status, UnfinishedWait};
use crate::runtime::Scheduler;
use crate::types::{Error, Key, Result, Wait};

/// The future returned by [`acquire`](crate::LockExt::acquire). It is `'static` and `Unpin`.
///
/// The timeout starts with the first poll. After it has completed, further polls return `Pending`.
#[derive(Debug)]
#[must_use = "futures do nothing unless polled"]
pub struct Acquire {
    /// `None` once the future has completed.
    claim: Option<Result<Arc<LiveClaim>>>,
    floor: Option<FenceFloor>,
    expectation: Option<Box<Expectation>>,
    /// The same request with another claim token. It starts only if `claim` is withdrawn.
    spare: Option<Box<Self>>,
}

impl Acquire {
    pub(super) fn new(
        claim: Arc<LiveClaim>,
        floor: FenceFloor,
        expectation: Option<Box<Expectation>>,
    ) -> Self {
        Self { claim: Some(Ok(claim)), floor: Some(floor), expectation, spare: None }
    }

    /// An acquire that fails because its request is invalid.
    pub(super) fn invalid(error: Error) -> Self {
        Self { claim: Some(Err(error)), floor: None, expectation: None, spare: None }
    }

    /// Adds the spare that `create` returns, if the claim could need one.
    pub(super) fn with_spare(mut self, create: impl FnOnce() -> Self) -> Self {
        if let Some(live) = self.live()
            && live.needs_spare()
        {
            live.handle(Input::HasSpare);
            self.spare = Some(Box::new(create()));
        }
        self
    }

    fn switch_to_spare(&mut self, wait: Box<UnfinishedWait>) {
        if let Some(spare) = self.spare.take() {
            *self = *spare;
        }
        if let Some(live) = self.live() {
            live.handle(Input::Continue(wait));
        }
    }

    fn live(&self) -> Option<&Arc<LiveClaim>> {
        self.claim.as_ref()?.as_ref().ok()
    }

    /// Returns an error if the request is invalid or the future has already been polled.
    pub(crate) fn ensure_unstarted(&mut self) -> Result<()> {
        self.claim.take_if(|claim| claim.is_err()).transpose()?;
        match self.live() {
            Some(live) if live.status() == Status::New => Ok(()),
            _ => Err(Error::configuration(
                "`all` cannot take an acquire that has already been polled",
            )),
        }
    }

    /// The key and the name of its lock service.
    pub(crate) fn target(&self) -> Option<(&Key, &str)> {
        self.live().map(|live| (&live.claim.key, live.client.name()))
    }

    pub(crate) fn wait(&self) -> Option<Wait> {
        self.live().map(|live| live.wait())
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
        let Some(live) = self.live() else {
            return match self.claim.take() {
                Some(Err(invalid)) => Poll::Ready(Err(invalid)),
                _ => Poll::Pending,
            };
        };
        let result = match ready!(live.poll_acquire(cx)) {
            Ok(Collected::Held(handle)) => Ok(Guard(handle)),
            Ok(Collected::Withdrawn(wait)) => {
                self.switch_to_spare(wait);
                return self.poll(cx);
            }
            Err(error) => Err(error),
        };
        if let (Some(expectation), Ok(guard)) = (&self.expectation, &result)
            && guard.token() == live.claim.token
        {
            expectation.check(guard);
        }
        self.claim = None;
        self.spare = None;
        if let (Some(floor), Ok(guard)) = (self.floor.take(), &result) {
            floor.check(guard);
        }
        Poll::Ready(result)
    }
}

impl Drop for Acquire {
    fn drop(&mut self) {
        if let Some(live) = self.live() {
            live.cancel();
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
