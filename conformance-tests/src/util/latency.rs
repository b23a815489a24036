//! Upper bounds on latency, which only a timing run enforces.

use std::time::Duration;

use crate::util::stall::stall_time;

/// The environment variable that makes a run a timing run.
const TIMING_VARIABLE: &str = "LOCKKIT_TIMING";

/// How late a result may be outside a timing run. Anything later counts as a hang.
pub(crate) const GRACE: Duration = Duration::from_secs(5);

/// Returns whether this run enforces upper bounds on latency.
pub(crate) fn is_timing_run() -> bool {
    std::env::var_os(TIMING_VARIABLE).is_some()
}

/// Returns the bound that this run enforces in place of `limit`.
pub(crate) fn with_grace(limit: Duration) -> Duration {
    if is_timing_run() { limit } else { limit + GRACE }
}

/// Returns whether an operation that has just finished after `took` met the latency bound `limit`.
///
/// The bound applies only if the environment variable `LOCKKIT_TIMING` is set. Other runs allow
/// five more seconds, so they detect a hang but do not depend on the speed of the machine. Time in
/// which this process was [stalled](stall_time) never counts.
///
/// Do not use this for a safety property, such as a lower bound or the order of two events.
pub fn is_on_time(took: Duration, limit: Duration) -> bool {
    took <= with_grace(limit) + stall_time(took)
}
