//! Benchmarks a backend against a baseline that uses the store's driver directly.
//!
//! Absolute throughput varies with machine load. The baseline and the backend therefore alternate
//! on the same store for many rounds, and the result is the ratio of their medians.

mod baseline;
mod report;
mod rounds;
mod usage;

pub use baseline::{Baseline, BaselineClient};
pub use lockkit_measure::{Round, Workload};
pub use report::{ReportRow, table};
pub use rounds::{ROUNDS, compare};
pub use usage::Usage;
