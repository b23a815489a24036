//! Records what lock holders observe, and checks the merged history of several processes.
//!
//! All times come from the machine's boot-time clock, so the processes must share one machine.
//!
//! `conformance-tests` re-exports [`Violation`], [`Hold`], [`Outcome`], [`LockCycle`] and [`Stall`], which
//! makes these types stable API.

mod checker;
#[cfg(test)]
mod checker_tests;
mod holder;
mod record;
mod stalls;

pub use checker::{RunContext, SLACK, Violation, check, count_declared_overlaps};
pub use holder::Holder;
pub use record::{Hold, LockCycle, OUTCOME_UNKNOWN, OpenHolds, Outcome, Stall};
pub use stalls::watch_stalls;
