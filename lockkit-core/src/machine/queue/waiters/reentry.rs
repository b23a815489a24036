//! Lets a waiter with an owner send an attempt out of turn.
//!
//! That owner may hold the key through another client. The waiters ahead would then be waiting for it,
//! which is a deadlock.

use std::time::Duration;

use super::{Context, Waiters};
use crate::machine::queue::ClaimId;
use crate::machine::queue::waiter::Waiter;
use crate::machine::timing::DEFAULT_POLL_MIN;
use crate::machine::{NEVER, Options};
use crate::types::BootInstant;

/// How long it takes to see that a key has changed hands.
fn observation_time<T>(cx: &Context<'_, T>) -> Duration {
    DEFAULT_POLL_MIN + cx.passage_time()
}

impl<T: Clone> Waiters<T> {
    /// Whether a new claim checks at once. An oversubscribed key has too many callers for that.
    pub(crate) fn allows_reentry(&self, now: BootInstant) -> bool {
        self.has_rival() && !self.overload.is_oversubscribed(now)
    }

    /// Whether `waiter` would take a place again with its next check, if it were withdrawn.
    pub(super) fn keeps_checking(&self, cx: &Context<'_, T>, waiter: &Waiter<T>) -> bool {
        waiter.reentry_at != NEVER && self.may_be_kept_by_owner(cx)
    }

    /// A key that keeps changing hands is not being kept by an owner that waits to re-enter it.
    fn may_be_kept_by_owner(&self, cx: &Context<'_, T>) -> bool {
        self.has_rival() && cx.now.since(self.history.holder_since) >= observation_time(cx)
    }

    /// Only a waiter whose timeout is too short to observe the key checks in any case.
    pub(crate) fn postpone_needless_reentry(
        &mut self,
        cx: &Context<'_, T>,
        id: ClaimId,
        options: &Options,
    ) {
        if self.may_be_kept_by_owner(cx) {
            return;
        }

        let Some(waiter) = self.by_id.get_mut(&id) else { return };
        let can_observe = waiter.deadline.since(waiter.arrived) > observation_time(cx) * 2;
        if waiter.reentry_at <= cx.now && (can_observe || self.overload.is_oversubscribed(cx.now)) {
            waiter.reentry_at = waiter.polls.reentry_at(cx.now, waiter.deadline, options);
        }
    }
}
