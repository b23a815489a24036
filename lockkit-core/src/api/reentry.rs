//! Warns about the options that a re-entry cannot apply.
//!
//! A re-entry within a client shares the claim of the owner's first request, and so its lease. Only its
//! hold limits are its own. A re-entry that the store grants to another client is a claim of its own.

use super::Core;
use crate::driver::LiveClaim;
use crate::types::Request;

/// Which of the options of a held lock a request has set, rather than left at their defaults.
#[derive(Debug, Clone, Copy)]
pub(super) struct ExplicitOptions {
    ttl: bool,
    op_timeout: bool,
    label: bool,
    renew: bool,
    stop_margin: bool,
}

impl ExplicitOptions {
    pub(super) fn of(request: &Request) -> Self {
        // The pattern is exhaustive, so that a new option cannot be overlooked.
        let Request {
            ttl,
            op_timeout,
            label,
            renew,
            stop_margin,
            // These apply to each guard.
            min_hold: _,
            max_hold: _,
            // Only the command-line tool sets this, and it has no owner.
            stops_early: _,
            // These apply only until the grant.
            key: _,
            mode: _,
            owner: _,
            wait: _,
            attempts: _,
            awaits_sign_of_life: _,
            is_campaign: _,
            is_job: _,
            outlasts_close: _,
            call_age: _,
        } = request;

        Self {
            ttl: ttl.is_some(),
            op_timeout: op_timeout.is_some(),
            label: label.is_some(),
            renew: renew.is_some(),
            stop_margin: stop_margin.is_some(),
        }
    }

    /// Warns about each option that `reentry` has set to another value than that of `first`.
    pub(super) fn check(self, core: &Core, reentry: &LiveClaim, first: &LiveClaim) {
        let wanted = reentry.options();
        let held = first.options();
        // The held claim's `op_timeout` has been limited to its TTL.
        let op_timeout = wanted.op_timeout.min(held.ttl);

        for (option, is_ignored) in [
            ("ttl", self.ttl && wanted.ttl != held.ttl),
            ("op_timeout", self.op_timeout && op_timeout != held.op_timeout),
            ("label", self.label && reentry.claim.label != first.claim.label),
            ("renew", self.renew && wanted.renew != held.renew),
            ("stop_margin", self.stop_margin && wanted.stop_margin != held.stop_margin),
        ] {
            if is_ignored {
                // The message has no key, because the client keeps each distinct one.
                core.warn(format!(
                    "`{option}` has no effect on a re-entry, which shares the lock that its `owner` \
                     already holds; set the same value on the owner's first request"
                ));
            }
        }
    }
}
