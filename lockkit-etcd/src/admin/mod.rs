//! Operations that are not part of a claim: inspection, diagnostics and the benchmark baseline.

pub(crate) mod baseline;
mod inspect;
mod list;
mod servers;
