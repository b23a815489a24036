//! Starts, signals and terminates the command of `lockkit run` and its descendants.
//!
//! ```text
//! lockkit ── supervisor ─┬─ exec shim, which becomes the command ── descendants
//!                        └─ witness
//! ```

mod binary;
mod channel;
pub(crate) mod child;
pub(crate) mod descendants;
pub(crate) mod exec_shim;
pub(crate) mod executable;
pub(crate) mod orphans;
pub(crate) mod procfs;
pub(crate) mod signals;
pub(crate) mod supervisor;
pub(crate) mod terminal;
pub(crate) mod timing;
mod witness;
