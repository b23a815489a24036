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
    pub(crate) fn postpone_needless_reentry(
        &mut self,
        cx: &Context<'_, T>,
        id: ClaimId,
        options: &Options,
    ) {
        let is_kept = self.has_rival()
            && cx.now.since(self.history.holder_since) >= DEFAULT_POLL_MIN + cx.passage_time();
        if !is_kept
            && let Some(waiter) = self.by_id.get_mut(&id)
            && waiter.reentry_at <= cx.now
        {
            waiter.reentry_at = waiter.polls.reentry_at(cx.now, waiter.deadline, options);
        }
    }
}
