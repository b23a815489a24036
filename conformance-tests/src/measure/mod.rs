//! Measures the resource usage of this process.

mod usage;

pub use usage::Usage;
