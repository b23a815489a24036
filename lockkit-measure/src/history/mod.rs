//! What `lockkit compare --faults` and the chaos tests share: worker processes, the observations of
//! their lock holders, and the checks of mutual exclusion and of the order of fencing tokens.
//!
//! All times come from the machine's boot-time clock, so the processes must share one machine.

mod exclusion;
mod holder;
#[cfg(unix)]
mod process;

pub use exclusion::{HeldInterval, fences_out_of_order, overlaps};
pub use holder::{Hold, Holder, OUTCOME_UNKNOWN};
#[cfg(unix)]
pub use process::Process;
