//! The caller's side of an acquire.

use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use super::claim::State;
use super::inline::resume_inline;
use super::{ClaimHandle, LiveClaim};
use crate::machine::{Acquired, Input, Status};
use crate::runtime::background;
use crate::types::{BootInstant, Error, EventKind, Result, Token};

/// How a claim's part in an acquire has ended, if not with an error.
pub(crate) enum Collected {
    Held(ClaimHandle),
    /// The caller has [moved](super::exchange) to this claim.
    Moved(Arc<LiveClaim>),
}

impl LiveClaim {
    /// Polls the acquire. Must not be called again after it has returned a result.
    pub(crate) fn poll_acquire(
        self: &Arc<Self>,
        caller: Token,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Collected>> {
        let mut state = self.state.lock();
        if let Some(next) = state.take_move(caller) {
            return Poll::Ready(Ok(Collected::Moved(next)));
        }
        let request = if state.machine.status() == Status::New {
            drop(state);
            match self.check_client().and_then(|()| self.client.owners.reenter(self)) {
                Ok(Some(handle)) => {
                    return Poll::Ready(Ok(Collected::Held(self.finish_reentry(handle, None))));
                }
                Ok(None) => self.update(|state, now| {
                    state.span = self.client.events.caller_span().map(Box::new);
                    self.start_in_queue(state, now);
                    self.start_inline(state, now)
                }),
                Err(error) => {
                    self.handle(Input::Reject(error));
                    None
                }
            }
        } else {
            resume_inline(state)
        };
        let waker = cx.waker();
        let mut span = None;
        let collect = |state: &mut State, now| {
            if let Some(next) = state.take_move(caller) {
                return Poll::Ready(Ok(Collected::Moved(next)));
            }
            let result = ready!(self.collect(state, now, waker));
            span = state.span.take();
            Poll::Ready(result.map(Collected::Held))
        };
        let result = ready!(match request {
            Some(request) => ready!(self.poll_inline(request, cx, collect)),
            None => self.update(collect),
        });
        let result = match result {
            Ok(Collected::Held(handle)) => Ok(handle),
            Ok(moved) => return Poll::Ready(Ok(moved)),
            Err(error) => Err(self.explain(error)),
        };
        // Closing a span may log, so it must happen on the caller's thread and outside the mutex.
        drop(span);
        Poll::Ready(result.map(|handle| Collected::Held(self.register_owner(handle))))
    }

    fn explain(&self, mut error: Error) -> Error {
        if let Error::NotAcquired(busy) = &mut error {
            busy.held_by_this_client = self.client.queues.is_held(&self.claim.key);
        }
        error
    }

    /// Called when the acquire future is dropped before it has returned a result.
    pub(crate) fn cancel(self: &Arc<Self>, caller: Token) {
        let mut next = self.cancel_unless_moved(caller);
        while let Some(live) = next {
            next = live.cancel_unless_moved(caller);
        }
    }

    /// Returns the claim that `caller` has moved to, if any.
    fn cancel_unless_moved(self: &Arc<Self>, caller: Token) -> Option<Arc<Self>> {
        let mut waker_and_span = None;
        let next = self.update(|state, now| {
            if state.caller_id == caller {
                self.pass_to_heir(state, now);
            }
            if let Some(next) = state.take_move(caller) {
                return Some(next);
            }
            state.handoff_at = None;
            state.machine.handle(now, Input::Cancel);
            waker_and_span = Some((state.caller.take(), state.span.take()));
            None
        });
        drop(waker_and_span);
        next
    }

    /// Lets the acquire start even if the client has been closed by then.
    pub(crate) fn outlast_close(&self) {
        self.state.lock().outlasts_close = true;
    }

    /// Returns an error if the acquire may not start.
    pub(crate) fn check_client(&self) -> Result<()> {
        if self.client.is_closed() && !self.state.lock().outlasts_close {
            return Err(Error::closed());
        }
        background::get_or_start().map(drop)
    }

    fn collect(
        self: &Arc<Self>,
        state: &mut State,
        now: BootInstant,
        waker: &Waker,
    ) -> Poll<Result<ClaimHandle>> {
        if self.client.is_closed() {
            state.machine.handle(now, Input::ClientClosed);
        }
        // The queue may not have seen the grant yet, and can decline it.
        if state.machine.joins_chain() {
            self.sync_queue(state, now);
        }
        let handle = match state.machine.collect(now).transpose()? {
            Some(Acquired::Held { fence }) => Some(ClaimHandle::new(Arc::clone(self), fence)),
            Some(Acquired::Reentered) => state.reentry.take().map(|handle| *handle),
            None => None,
        };
        state.caller = handle.is_none().then(|| waker.clone());
        handle.map_or(Poll::Pending, |handle| Poll::Ready(Ok(handle)))
    }

    /// Returns the handle for the caller. Concurrent acquires of one owner can all be granted: they
    /// then share the first claim, and the others are released.
    fn register_owner(self: &Arc<Self>, handle: ClaimHandle) -> ClaimHandle {
        if !Arc::ptr_eq(&handle.live, self) {
            return self.finish_reentry(handle, Some(self.claim.token));
        }
        let Some(existing) = self.client.owners.register(&handle) else { return handle };
        drop(handle);
        self.finish_reentry(existing, None)
    }

    /// Makes `handle`, which belongs to another claim of the same owner, the result of this acquire.
    fn finish_reentry(&self, mut handle: ClaimHandle, waiter: Option<Token>) -> ClaimHandle {
        handle.start_limits(&self.options());
        handle.live.emit(EventKind::Reentered { waiter });
        handle
    }
}
