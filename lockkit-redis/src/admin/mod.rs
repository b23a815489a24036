//! Operations outside the life cycle of a claim, for both the single-primary and the Redlock
//! backend.

mod baseline;
mod deployment;
mod holders;
mod list;
mod preflight;
mod scan;
mod servers;
mod watermark;
