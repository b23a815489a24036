//! Polls a request to the store *inline*, that is, in the caller's own task.
//!
//! Between polls, the request is *parked* in the claim's state. A slow request is *handed off* to a
//! task on the background runtime.

use std::sync::{Arc, MutexGuard};
use std::task::{Context, Poll};
use std::time::Duration;

use super::LiveClaim;
use super::claim::State;
use super::request::PendingRequest;
use crate::types::BootInstant;

/// How long a request stays inline. A caller that stops polling must not keep a connection busy.
const HANDOFF_AFTER: Duration = Duration::from_millis(50);

impl State {
    /// Whether the caller is polling its request right now. If so, the caller updates the claim
    /// when the poll returns.
    pub(super) fn is_being_polled(&self) -> bool {
        self.handoff_at.is_some() && self.parked.is_none()
    }
}

/// Returns the parked request for another poll, unless it has been handed off.
pub(super) fn resume_inline(mut state: MutexGuard<'_, State>) -> Option<PendingRequest> {
    state.handoff_at?;
    let request = state.parked.take();
    let waker = state.caller.take();
    drop(state);
    drop(waker);
    request
}

impl LiveClaim {
    /// Returns the request that is due, if any. It must be passed to [`poll_inline`](Self::poll_inline).
    pub(super) fn start_inline(
        self: &Arc<Self>,
        state: &mut State,
        now: BootInstant,
    ) -> Option<PendingRequest> {
        let request = self.take_request(state, now)?;
        let handoff_at = now + request.timeout.min(HANDOFF_AFTER);
        state.handoff_at = Some(handoff_at.min(state.machine.next_timeout()));
        Some(request)
    }

    /// Polls `request`, and either parks it or [completes](Self::complete) it with `then`.
    pub(super) fn poll_inline<R>(
        self: &Arc<Self>,
        mut request: PendingRequest,
        cx: &mut Context<'_>,
        then: impl FnOnce(&mut State, BootInstant) -> R,
    ) -> Poll<R> {
        if let Poll::Ready(result) = request.future.poll(cx) {
            return Poll::Ready(self.complete(request.operation, result, then));
        }
        self.park(request, cx.waker());
        Poll::Pending
    }
}
