//! Benchmark workloads and statistics for lockkit backends.
//!
//! Throughput varies with machine load, so a single measurement is unreliable. To compare backends,
//! run a [`Workload`] on each in short, alternating [`Round`]s and compare the [`Median`]s. A
//! *cycle* is one acquire followed by its release. [`HotKey`] measures whether clients starve, and
//! [`FlashSale`] whether a key is still granted while more requests arrive than it can serve.
//!
//! Workloads also check safety: a [`ExclusionChecker`] counts overlapping holders and fencing tokens that
//! fail to increase.

mod flash_sale;
// The hidden modules are shared by `lockkit compare` and `conformance-tests`. They are not public
// API, except for the types that `conformance-tests` re-exports.
#[doc(hidden)]
pub mod history;
mod hot_key;
mod median;
#[cfg(unix)]
#[doc(hidden)]
pub mod proxy;
mod round;
#[doc(hidden)]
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
