//! Lets a waiter with an owner send an attempt out of turn.
//!
//! That owner may hold the key through another client. The waiters ahead would then be waiting for it,
//! which is a deadlock.

use super::{Context, Waiters};
use crate::machine::Options;
use crate::machine::queue::ClaimId;
use crate::machine::timing::DEFAULT_POLL_MIN;
use crate::types::BootInstant;

impl<T: Clone> Waiters<T> {
    /// Whether a new claim checks at once. An oversubscribed key has too many callers for that.
    pub(crate) fn allows_reentry(&self, now: BootInstant) -> bool {
        self.has_rival() && !self.overload.is_oversubscribed(now)
    }

    /// A key that keeps changing hands is not being kept by an owner that waits to re-enter it.
    /// Only a waiter whose timeout is too short to observe that checks in any case.
    pub(crate) fn postpone_needless_reentry(
        &mut self,
        cx: &Context<'_, T>,
        id: ClaimId,
        options: &Options,
    ) {
        let observation = DEFAULT_POLL_MIN + cx.passage_time();
        if self.has_rival() && cx.now.since(self.history.holder_since) >= observation {
            return;
        }

        let Some(waiter) = self.by_id.get_mut(&id) else { return };
        let can_observe = waiter.deadline.since(waiter.arrived) > observation * 2;
        if waiter.reentry_at <= cx.now && (can_observe || self.overload.is_oversubscribed(cx.now)) {
            waiter.reentry_at = waiter.polls.reentry_at(cx.now, waiter.deadline, options);
        }
    }
}
