//! Benchmark workloads and statistics for lockkit backends.
//!
//! Throughput varies with machine load, so a single measurement is unreliable. To compare backends,
//! run a [`Workload`] on each in short, alternating [`Round`]s and compare the [`Median`]s. A
//! *cycle* is one acquire followed by its release. [`HotKey`] measures whether clients starve, and
//! [`FlashSale`] whether a key is still granted while more requests arrive than it can serve.
//!
//! Workloads also check safety: a [`ExclusionChecker`] counts overlapping holders and fencing tokens that
//! fail to increase.
//!
//! The modules are the parts of a fault test that `lockkit compare` and `conformance-tests` share.

mod flash_sale;
pub mod history;
mod hot_key;
mod median;
#[cfg(unix)]
pub mod proxy;
mod round;
pub mod timeline;
mod witness;
mod workload;

pub use flash_sale::FlashSale;
pub use hdrhistogram::Histogram;
pub use hot_key::{Contention, HotKey};
pub use median::{Median, fairness};
pub use round::Round;
pub use witness::{ExclusionChecker, ExclusionCheckers, Violations};
pub use workload::Workload;
