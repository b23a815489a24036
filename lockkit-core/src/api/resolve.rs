//! Applies the client's defaults to a request and validates the result.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Core;
use super::label::default_label;
use crate::backend::Claim;
use crate::machine::{LeaseLength, Options};
use crate::types::{Capabilities, Error, Key, LeaseKind, Mode, Request, Result};

/// Longer than any realistic lease, and short enough not to overflow any store's time arithmetic.
pub(crate) const MAX_LEASE: Duration = Duration::from_hours(366 * 24);

/// Checks that `ttl` is within the backend's range and long enough for `stop_margin`, and that
/// `op_timeout` is not zero.
pub(crate) fn check_times(
    ttl: Duration,
    op_timeout: Option<Duration>,
    stop_margin: Duration,
    capabilities: &Capabilities,
) -> Result<()> {
    let min_ttl = capabilities.smallest_ttl;
    if ttl < min_ttl || ttl > MAX_LEASE {
        return Err(Error::configuration(format!(
            "a TTL of {} is outside the range that the backend `{}` supports: {} to 366 days",
            humantime::format_duration(ttl),
            capabilities.name,
            humantime::format_duration(min_ttl)
        )));
    }
    if op_timeout.is_some_and(|op_timeout| op_timeout.is_zero()) {
        return Err(Error::configuration("`op_timeout` must be greater than zero"));
    }
    LeaseLength::expected(ttl, capabilities.lease).check_stop_margin(stop_margin, ttl)
}

impl Core {
    /// The TTL of a claim for `request`. One below the backend's minimum is raised to it, so that the
    /// request works on every backend. Zero stays invalid.
    pub(crate) fn ttl_of(&self, request: &Request) -> Duration {
        match request.ttl {
            None => self.settings().ttl,
            Some(Duration::ZERO) => Duration::ZERO,
            Some(ttl) => ttl.max(self.capabilities().smallest_ttl),
        }
    }

    pub(crate) fn op_timeout_of(&self, request: &Request) -> Duration {
        request.op_timeout.unwrap_or_else(|| self.settings().op_timeout_for(self.ttl_of(request)))
    }

    fn warn_of_raised_ttl(&self, requested: Duration, ttl: Duration) {
        if !self.0.warned_of_short_ttl.swap(true, Ordering::Relaxed) {
            self.warn(format!(
                "a TTL of {} is below the minimum of the backend `{}`, so it was raised to {}; a \
                 lock that is not renewed lasts that long",
                humantime::format_duration(requested),
                self.capabilities().name,
                humantime::format_duration(ttl)
            ));
        }
    }
}

/// Validates `request` against the backend's capabilities, before any I/O.
pub(crate) fn resolve(request: Request, core: &Core) -> Result<(Claim, Options)> {
    let settings = core.settings();
    let capabilities = core.capabilities();
    let ttl = core.ttl_of(&request);
    let op_timeout = core.op_timeout_of(&request);
    request.check_lengths()?;
    let key = Key::from_arc(request.key)?;
    let missing = match request.mode {
        Mode::Exclusive => None,
        Mode::Shared => (!capabilities.shared).then_some("shared mode"),
        Mode::Permit { .. } => (!capabilities.permits).then_some("permits"),
    };
    if let Some(missing) = missing {
        return Err(capabilities.unsupported(missing));
    }
    let stop_margin = request.stop_margin.unwrap_or(settings.stop_margin);
    check_times(ttl, Some(op_timeout), stop_margin, capabilities)?;
    if request.max_hold.is_some_and(|max| max <= request.min_hold) {
        return Err(Error::configuration("`max_hold` must be longer than `min_hold`"));
    }
    if request.min_hold > MAX_LEASE {
        return Err(Error::configuration("the minimum hold time must not exceed 366 days"));
    }
    if let Some(requested) = request.ttl.filter(|requested| *requested < ttl) {
        core.warn_of_raised_ttl(requested, ttl);
    }

    let mut claim = Claim::new(key, request.mode, ttl);
    claim.label = Some(request.label.unwrap_or_else(default_label)).filter(|l| !l.is_empty());
    claim.owner = request.owner;
    claim.stop_margin = stop_margin;
    // A response that arrives after the lease has expired is useless.
    claim.op_timeout = op_timeout.min(ttl);
    let options = Options {
        key: claim.key.clone(),
        token: claim.token,
        mode: claim.mode,
        ttl,
        wait: request.wait.unwrap_or(settings.wait),
        op_timeout: claim.op_timeout,
        connect_timeout: Duration::ZERO,
        attempts: request.attempts,
        renew: request.renew.unwrap_or(true),
        min_hold: request.min_hold,
        is_reentrant: claim.owner.is_some(),
        max_hold: request.max_hold,
        stop_margin,
        stops_early: request.stops_early,
        poll: settings.poll,
        may_go_quiet: settings.may_go_quiet(),
        store_has_queue: capabilities.fair,
        can_withdraw: false,
        // The status of a job compares the claim token that the store shows, which lags in a chain.
        may_chain: capabilities.forms_chains && !request.is_job,
        label: if capabilities.fair { claim.label.clone() } else { None },
        is_held_by_connection: capabilities.lease == LeaseKind::Connection,
        stored_owner: if capabilities.stored_reentrancy { claim.owner.clone() } else { None },
        resumes: false,
        is_campaign: request.is_campaign,
        call_age: request.call_age,
        grace_period: core.grace_period(),
        late_effects: ttl,
    };
    Ok((claim, options))
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;
    use crate::backend::Settings;
    use crate::types::Consistency;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    /// Its minimum TTL is one second.
    fn core() -> Core {
        let backend = Capabilities::new("bare", Consistency::Ap("never"), LeaseKind::Expires);
        Core::new(backend, Settings::default())
    }

    fn error_for(request: Request) -> String {
        resolve(request, &core()).unwrap_err().to_string()
    }

    #[test]
    fn other_times_are_derived_from_the_raised_ttl() {
        let request = Request::new("a").ttl(MS(60)).stop_margin(MS(100));
        let (claim, options) = resolve(request, &core()).unwrap();
        assert_eq!([claim.ttl, options.ttl, options.late_effects], [MS(1000); 3]);
        assert_eq!(options.op_timeout, MS(1000) / 6);
    }

    #[test]
    fn invalid_requests_are_rejected_with_a_reason() {
        let request = || Request::new("a");
        let zero = Duration::ZERO;
        assert!(error_for(Request::new("")).contains("empty"));
        assert!(error_for(request().shared()).contains("shared mode"));
        assert!(error_for(request().permit(NonZeroU32::MIN)).contains("permits"));
        assert!(error_for(request().ttl(zero)).contains("TTL"));
        assert!(error_for(request().ttl(Duration::MAX)).contains("TTL"));
        assert!(error_for(request().op_timeout(zero)).contains("op_timeout"));
        assert!(error_for(request().stop_margin(Duration::MAX)).contains("stop_margin"));
        assert!(error_for(request().max_hold(zero)).contains("max_hold"));
        assert!(error_for(request().min_hold(Duration::MAX)).contains("minimum hold time"));
    }
}
