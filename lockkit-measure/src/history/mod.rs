//! Records what lock holders observe, and checks the merged history of several processes.
//!
//! All times come from the machine's boot-time clock, so the processes must share one machine.
//!
//! `conformance-tests` re-exports [`Broken`], [`Hold`], [`Outcome`], [`Pass`] and [`Stall`], which
//! makes these types stable API.

mod checker;
#[cfg(test)]
mod checker_tests;
mod holder;
mod record;
mod stalls;

pub use checker::{Broken, RunContext, SLACK, check, count_declared_overlaps};
pub use holder::Holder;
pub use record::{Hold, OUTCOME_UNKNOWN, OpenHolds, Outcome, Pass, Stall};
pub use stalls::watch_stalls;
