//! Chaos tests with history checking.
//!
//! Several worker processes acquire locks while faults are injected. Each worker timestamps its
//! operations with the machine's boot-time clock, and a checker verifies the merged history.
//!
//! A backend supplies its URLs and its own faults. Mark both functions below with `#[test]`:
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use conformance_tests::histories::{self, Fault, ChaosTest};
//! use lockkit_core::Memory;
//!
//! fn child() {
//!     // Replace this with a backend that several processes can share.
//!     histories::child(async |url| Memory::from_url(url));
//! }
//!
//! fn ten_thousand_grants_under_faults() {
//!     let urls = vec!["memory:shared?ttl=3s".to_owned(); 4];
//!     let chaos = ChaosTest::new(urls, Duration::from_secs(3)).passes(10_000);
//!     chaos.faults([Fault::process_stopped(300..1_500)]).run().assert_sound();
//! }
//! ```
//!
//! [`Violation`] lists the violations that the checker detects, such as overlapping holders, a fencing
//! token that does not increase, or a loss that is reported too late. A timeline of the first
//! violation is saved as an SVG file.
//!
//! | Environment variable | Effect |
//! | --- | --- |
//! | `HISTORIES_SEED` | Repeats the random choices of the run that printed this seed |
//! | `HISTORIES_PASSES` | Overrides the required number of grants, for long runs |
//!
//! # Accepted overlaps
//! A loss or a failed operation must be explained by an injected fault, and data that is left in the store
//! fails the run. The `latency` fault delays each round trip by up to a tenth of the TTL, and explains
//! nothing. A restart or failover explains a reported loss, but no overlap, and grants must resume after
//! its grace period. Pass `--param grace_period=0s` to `torture` to see such a run fail.
//!
//! An overlap is accepted only in these cases, and for at most one TTL after the fault:
//!
//! | Store | Case |
//! | --- | --- |
//! | Any | The claims were deleted |
//! | Connection-held locks | A fault closed the holder's connection. With `fences=false`, a process started within one TTL of a restart |
//! | Redis, Redlock | Another fault kept the holder from the new server for half of the grace period |
//! | Sentinel | The old primary kept running, and the Sentinels disagreed for half of the grace period |

mod chaos;
mod checker;
#[cfg(test)]
mod checker_tests;
mod child;
mod fault;
mod process;
mod record;
mod routes;
mod stalls;
mod timeline;
mod workload;

pub use chaos::{ChaosReport, ChaosTest};
pub use checker::Violation;
pub use child::child;
pub(crate) use child::run_if_worker;
pub(crate) use fault::LATENCY;
pub use fault::{Fault, FaultContext};
#[doc(inline)]
pub use lockkit_measure::history::Hold;
pub use record::{LockCycle, Outcome, Stall};
pub use routes::Routes;
