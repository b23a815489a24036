//! A claim's part in a [chain](super::queue): it starts without a request, and lets the next one do so.

use super::queue::{Action, Link, Report, Role};
use super::release::Failure;
use super::{Busy, Grant, Machine, Phase, Status};
use crate::types::BootInstant;

#[derive(Debug, Default)]
pub(super) struct ChainState {
    /// The fencing token of the grant.
    pub(super) fence: Option<u64>,
    /// Whether the latest attempt was an [`Action::Join`].
    pub(super) has_joined: bool,
    pub(super) has_followed: bool,
    /// Whether a guard has released the claim, with nothing that keeps it in the store.
    pub(super) is_clean: bool,
}

impl ChainState {
    pub(super) fn on_request(&mut self, action: Action) {
        if action != Action::Follow {
            self.has_joined = action == Action::Join;
        }
    }
}

impl Machine {
    /// Whether the attempt that has just been taken may store the claim behind others of its client.
    pub(crate) fn joins_chain(&self) -> bool {
        self.chain.has_joined
    }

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
        self.chain.has_followed = self.status() == Status::Granted;
    }

    /// The claim's fencing token, if its guard has released it and nothing keeps it in the store.
    pub(super) fn clean_release(&self) -> Option<u64> {
        if self.chain.is_clean && self.options.can_follow() { self.chain.fence } else { None }
    }

    /// Whether the guard has released the claim, but it stays in the store.
    pub(super) fn is_lingering(&self) -> bool {
        matches!(self.phase, Phase::Releasing(_)) && self.role() == Role::Holding
    }

    pub(super) fn has_lost(&self) -> bool {
        matches!(self.failure, Some(Failure::Lost(_)))
    }
}
