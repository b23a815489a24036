//! A claim's part in a [chain](super::queue): it starts without a request, and lets the next one do so.

use std::time::Duration;

use super::queue::{Link, Report, Role};
use super::release::Failure;
use super::{Busy, Grant, Machine, Phase};
use crate::types::BootInstant;

impl Machine {
    /// Whether the operation that is due is [`Follow`](super::Operation::Follow).
    pub(crate) fn is_about_to_follow(&self) -> bool {
        matches!(&self.phase, Phase::Acquiring(acquiring) if acquiring.is_about_to_follow())
    }

    /// The link that the refusal of an attempt shows, which was `sent` at that time.
    pub(super) fn link(&self, sent: BootInstant, busy: &Busy) -> Option<Link> {
        if !self.options.can_follow() {
            return None;
        }
        Some(Link::new(busy.predecessor?, sent, self.options.ttl))
    }

    pub(super) fn on_follow_result(&mut self, now: BootInstant, grant: Option<Grant>) {
        if self.finish_request(now).is_none() || !self.is_undecided() {
            return;
        }
        let Some(grant) = grant else {
            self.report = Some(Report::NotFollowed);
            return;
        };
        self.in_doubt.granted = true;
        self.on_grant(now, now, grant);
        self.history.granted = (now, self.history.refusal_took);
        self.history.hand_over = Duration::ZERO;
    }

    /// The claim's fencing token, if its guard has released it and nothing keeps it in the store.
    pub(super) fn clean_release(&self) -> Option<u64> {
        let Phase::Releasing(releasing) = &self.phase else { return None };
        let is_clean = releasing.follows_hold() && matches!(self.role(), Role::Releasing(_));
        if is_clean && self.options.can_follow() { self.fence } else { None }
    }

    pub(super) fn has_lost(&self) -> bool {
        matches!(self.failure, Some(Failure::Lost(_)))
    }
}
