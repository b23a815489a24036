//! The caller's side of an acquire.

use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use super::claim::State;
use super::{ClaimHandle, LiveClaim};
use crate::machine::{Acquired, Input, Status, UnfinishedWait};
use crate::runtime::background;
use crate::types::{BootInstant, Error, EventKind, Result, Token};

/// How a claim's part in an acquire has ended, if not with an error.
pub(crate) enum Collected {
    Held(ClaimHandle),
    /// The caller must pass the wait to its spare claim.
    Withdrawn(Box<UnfinishedWait>),
}

impl LiveClaim {
    /// Whether the claim would wait behind others of its client. A candidate for leadership gets no
    /// spare, because `close` would wait for it.
    pub(crate) fn needs_spare(&self) -> bool {
        let state = self.state.lock();
        let options = state.machine.options();
        !options.is_try() && !options.is_campaign && self.client.queues.has_waiters(&options.key)
    }

    /// Polls the acquire. Must not be called again after it has returned a result.
    pub(crate) fn poll_acquire(self: &Arc<Self>, cx: &mut Context<'_>) -> Poll<Result<Collected>> {
        let request = if self.status() == Status::New {
            match self.check_client().and_then(|()| self.client.owners.reenter(self)) {
                Ok(Some(handle)) => {
                    return Poll::Ready(Ok(Collected::Held(self.finish_reentry(handle, None))));
                }
                Ok(None) => self.update(|state, now| {
                    state.span = self.client.events.caller_span();
                    self.start_in_queue(state, now);
                    self.start_inline(state, now)
                }),
                Err(error) => {
                    self.handle(Input::Reject(error));
                    None
                }
            }
        } else {
            self.resume_inline()
        };
        let waker = cx.waker();
        let collect = |state: &mut State, now| self.collect(state, now, waker);
        let result = ready!(match request {
            Some(request) => ready!(self.poll_inline(request, cx, collect)),
            None => self.update(collect),
        });
        self.drop_span();
        Poll::Ready(match result {
            Ok(Collected::Held(handle)) => Ok(Collected::Held(self.register_owner(handle))),
            Ok(withdrawn) => Ok(withdrawn),
            Err(error) => Err(self.explain(error)),
        })
    }

    fn explain(&self, mut error: Error) -> Error {
        if let Error::NotAcquired(busy) = &mut error {
            busy.held_by_this_client = self.client.queues.is_held(&self.claim.key);
        }
        error
    }

    /// Called when the acquire future is dropped before it has returned a result.
    pub(crate) fn cancel(self: &Arc<Self>) {
        let waker = self.update(|state, now| {
            state.handoff_at = None;
            state.machine.handle(now, Input::Cancel);
            state.caller.take()
        });
        drop(waker);
        self.drop_span();
    }

    /// Lets the acquire start even if the client has been closed by then.
    pub(crate) fn outlast_close(&self) {
        self.state.lock().outlasts_close = true;
    }

    /// Returns an error if the acquire may not start.
    pub(crate) fn check_client(&self) -> Result<()> {
        if self.client.is_closed() {
            let state = self.state.lock();
            // An acquire that has started before `close` keeps waiting, also with its spare claim.
            if !state.outlasts_close && !state.machine.has_started() {
                return Err(Error::closed());
            }
        }
        background::get_or_start().map(drop)
    }

    fn collect(
        self: &Arc<Self>,
        state: &mut State,
        now: BootInstant,
        waker: &Waker,
    ) -> Poll<Result<Collected>> {
        if self.client.is_closed() {
            state.machine.handle(now, Input::ClientClosed);
        }
        let handle = match state.machine.collect(now).transpose()? {
            Some(Acquired::Held { fence }) => Some(ClaimHandle::new(Arc::clone(self), fence)),
            Some(Acquired::Reentered) => state.reentry.take(),
            Some(Acquired::Withdrawn(wait)) => return Poll::Ready(Ok(Collected::Withdrawn(wait))),
            None => None,
        };
        state.caller = handle.is_none().then(|| waker.clone());
        handle.map_or(Poll::Pending, |handle| Poll::Ready(Ok(Collected::Held(handle))))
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

    /// Closing a span may log, so it must happen on the caller's thread and outside the mutex.
    fn drop_span(&self) {
        let span = self.state.lock().span.take();
        drop(span);
    }
}
