//! Warns about a request that the backend honours only in part.
//!
//! A store with expiring leases grants any TTL in its range, and usually keeps a lock for its `min_hold`.
//! A session or connection has its own timeout, and ends with the process.

use super::{Core, Guard};
use crate::machine::Options;
use crate::types::{BootInstant, Check, Finding, LeaseKind};

/// What a request needs from a backend that may not provide it.
#[derive(Debug)]
pub(super) struct Expectation {
    core: Core,
    has_weak_min_hold: bool,
    /// Half of what the stop margin leaves of the TTL. A full TTL gives the holder more than that.
    min_deadline: BootInstant,
}

impl Expectation {
    pub(super) fn of(core: &Core, options: &Options) -> Option<Box<Self>> {
        let expires = core.capabilities().lease == LeaseKind::Expires;
        let lingers = expires && core.capabilities().linger;
        let has_weak_min_hold = !lingers && !options.min_hold.is_zero();
        if expires && !has_weak_min_hold {
            return None;
        }

        let needed = options.max_hold.map_or(options.ttl, |max_hold| max_hold.min(options.ttl));
        Some(Box::new(Self {
            core: core.clone(),
            has_weak_min_hold,
            min_deadline: core.scheduler().now() + needed.saturating_sub(options.stop_margin) / 2,
        }))
    }

    pub(super) fn check_min_hold(&self) {
        if self.has_weak_min_hold {
            self.core.warn_about(&Finding::warning(
                Check::MinHold,
                "`min_hold` cannot outlive the process on this backend, whose store does not keep \
                 a released lock",
                "wait for `close` before exiting, or use `once_per` for a job",
            ));
        }
    }

    /// `guard` must be a new grant, because a re-entry has the lease of the first request.
    pub(super) fn check_ttl(&self, guard: &Guard) {
        if guard.deadline().is_some_and(|deadline| deadline < self.min_deadline) {
            self.core.warn_about(&Finding::warning(
                Check::Ttl,
                "the store granted much less than the requested TTL, so a lock that is not renewed \
                 is lost early",
                "lower `ttl`, or raise the server's maximum session timeout",
            ));
        }
    }
}
