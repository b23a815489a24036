//! Operations that are not part of a claim: inspection, watermarks, diagnostics and the benchmark
//! baseline.

pub(crate) mod baseline;
mod inspect;
mod list;
mod servers;
mod watermark;
