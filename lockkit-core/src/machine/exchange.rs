//! Swaps the callers of two claims, so that a place in a FIFO store's queue can serve another caller
//! than the one that requested it.
//!
//! Every claim keeps exactly one caller. Both claims have emitted `Waiting`, so each claim token still
//! has one event that ends its wait.

use std::mem::swap;
use std::sync::Arc;
use std::time::Duration;

use super::{Machine, Options, Phase};
use crate::types::{BootInstant, Mode};

/// The options that the backend has received with a claim. A caller can use any claim that has its own.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Profile {
    mode: Mode,
    ttl: Duration,
    op_timeout: Duration,
    stop_margin: Duration,
    label: Option<Arc<str>>,
    can_follow: bool,
}

impl Profile {
    /// Returns `None` if the caller keeps its claim. Readers do, because each has a place.
    pub(super) fn of(options: &Options) -> Option<Box<Self>> {
        if !options.store_has_queue || !options.is_interchangeable() || options.mode == Mode::Shared
        {
            return None;
        }
        let Options { mode, ttl, op_timeout, stop_margin, .. } = *options;
        let label = options.label.clone();
        let can_follow = options.can_follow();
        Some(Box::new(Self { mode, ttl, op_timeout, stop_margin, label, can_follow }))
    }
}

impl Machine {
    /// Whether the caller is waiting, and its timeout has ended.
    pub(crate) fn is_out_of_time(&self, now: BootInstant) -> bool {
        self.is_undecided() && now >= self.acquire_deadline
    }

    /// Whether the caller has had to wait, and has not collected a result yet.
    pub(super) fn has_waiting_caller(&self) -> bool {
        self.history.has_waited && matches!(self.phase, Phase::Acquiring(_) | Phase::Granted { .. })
    }

    /// Both claims must have the same [`Profile`]. Only this one may have been granted.
    pub(super) fn swap_callers(&mut self, other: &mut Self) {
        swap(&mut self.acquire_deadline, &mut other.acquire_deadline);
        self.history.swap_callers(&mut other.history);

        let ours = &mut self.options;
        let theirs = &mut other.options;
        swap(ours, theirs);
        swap(&mut ours.token, &mut theirs.token);
        swap(&mut ours.late_effects, &mut theirs.late_effects);
        swap(&mut ours.can_withdraw, &mut theirs.can_withdraw);

        if let Phase::Granted { grant, .. } = self.phase {
            self.offer(grant, grant.lease.holder_deadline(grant.length, &self.options));
        }
    }
}
