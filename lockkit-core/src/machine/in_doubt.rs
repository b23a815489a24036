//! Tracks requests with an unknown outcome, which can take effect after the claim is released.

use super::AttemptOutcome;
use crate::types::{BootInstant, Result};

#[derive(Debug, Default)]
pub(super) struct InDoubtRequests {
    count: u32,
    last_failure: Option<BootInstant>,
    /// Whether the store acknowledged a grant.
    pub(super) granted: bool,
    /// Whether it acknowledged a place in its queue, which a release finds too.
    placed: bool,
}

impl InDoubtRequests {
    pub(super) fn record_failure(&mut self, now: BootInstant) {
        self.count = self.count.saturating_add(1);
        self.last_failure = Some(now);
    }

    pub(super) fn record_attempt(&mut self, now: BootInstant, result: &Result<AttemptOutcome>) {
        match result {
            Ok(AttemptOutcome::Granted(_)) => self.granted = true,
            Ok(AttemptOutcome::Busy(busy)) => self.placed |= busy.predecessor.is_some(),
            Err(error) if error.is_retryable() => self.record_failure(now),
            Err(_) => {}
        }
    }

    /// Records that the granted claim counts as a waiting one again.
    pub(super) fn record_declined_grant(&mut self) {
        self.granted = false;
        self.placed = true;
    }

    /// When the last request failed, if any may still be pending after the release.
    ///
    /// If the release `found` a claim that no response had reported, one of the requests created it
    /// and is therefore no longer pending.
    pub(super) fn unresolved_since(&self, found: bool) -> Option<BootInstant> {
        let resolved = u32::from(found && !self.granted && !self.placed);
        if self.count > resolved { self.last_failure } else { None }
    }
}
