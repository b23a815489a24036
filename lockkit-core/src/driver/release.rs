//! The caller's side of a release.
//!
//! A dropped guard sends its release from the calling thread, so that the release precedes the task's next
//! request on the same connection. This applies only on the multi-threaded runtime that acquired the guard,
//! because a current-thread runtime makes no progress between calls to `block_on`.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::unconstrained;

use super::LiveClaim;
use super::claim::State;
use super::inline::resume_inline;
use super::request::PendingRequest;
use crate::backend::while_dropping_guard;
use crate::machine::{Input, Machine, Status};
use crate::runtime::background;
use crate::types::Result;

/// How many times to poll a release request so that it is sent. One poll is not enough, because a
/// backend may yield before it writes the request.
const POLLS_TO_SEND: usize = 3;

impl LiveClaim {
    /// Releases the claim, unless that has already begun, and waits up to `op_timeout` for the result.
    pub(super) async fn release(self: &Arc<Self>) -> Result<()> {
        background::get_or_start()?;
        let started = self.now();
        if let Some(request) = self.begin_release(true) {
            let _on_cancel = HandOffOnDrop(Arc::clone(self));
            if let Some(result) = self.release_inline(Some(request)).await {
                return result;
            }
        }
        let deadline = started + self.state.lock().machine.options().op_timeout;
        let result = self.wait_for(deadline, Machine::release_result).await;
        result.unwrap_or_else(|| current_result(&self.state.lock()))
    }

    /// Releases the claim without waiting.
    ///
    /// If possible, the request is sent from the calling thread, so that it precedes the caller's next
    /// request on the same connection.
    pub(super) fn release_detached(self: &Arc<Self>) {
        let runtime = self.runtime_for_release();
        let (Some(request), Some(runtime)) = (self.begin_release(runtime.is_some()), runtime)
        else {
            return;
        };
        // Unconstrained, because the calling task may have used up tokio's cooperative budget.
        let mut send = pin!(unconstrained(self.release_inline(Some(request))));
        let mut cx = Context::from_waker(Waker::noop());
        let poll = || (0..POLLS_TO_SEND).all(|_| send.as_mut().poll(&mut cx).is_pending());
        if while_dropping_guard(poll) {
            let guard = HandOffOnDrop(Arc::clone(self));
            runtime.spawn(async move { guard.0.release_inline(None).await });
        }
    }

    /// The current runtime, if it owns the claim's connection and has worker threads. A current-thread
    /// runtime makes no progress between calls to `block_on`.
    fn runtime_for_release(&self) -> Option<Handle> {
        background::running()?;
        Handle::try_current().ok().filter(|runtime| {
            runtime.runtime_flavor() == RuntimeFlavor::MultiThread
                && self.created_in == Some(runtime.id())
        })
    }

    /// Returns the release request if it is to be sent `inline` and no renewal is in flight.
    fn begin_release(self: &Arc<Self>, inline: bool) -> Option<PendingRequest> {
        self.update(|state, now| {
            state.machine.handle(now, Input::Timeout);
            if state.machine.status() != Status::Held {
                return None;
            }
            state.machine.handle(now, Input::Release { used: self.used.load(Ordering::Acquire) });
            // After an exchange, the claim's connection may belong to the runtime of another caller.
            let has_own_runtime = state.caller_runtime == self.created_in;
            if inline && has_own_runtime { self.start_inline(state, now) } else { None }
        })
    }

    /// Polls the `new` request in the caller's task, or resumes the pending request if `new` is
    /// `None`. Returns `None` if the background task has taken over the request.
    async fn release_inline(
        self: &Arc<Self>,
        mut new: Option<PendingRequest>,
    ) -> Option<Result<()>> {
        poll_fn(|cx| match new.take().or_else(|| resume_inline(self.state.lock())) {
            Some(request) => self.poll_inline(request, cx, |state, _| Some(current_result(state))),
            None => Poll::Ready(None),
        })
        .await
    }
}

fn current_result(state: &State) -> Result<()> {
    state.machine.release_result().unwrap_or_else(|| Err(state.machine.release_pending_error()))
}

struct HandOffOnDrop(Arc<LiveClaim>);

impl Drop for HandOffOnDrop {
    fn drop(&mut self) {
        if self.0.state.lock().handoff_at.is_some() {
            self.0.update(|state, _| state.handoff_at = None);
        }
    }
}
