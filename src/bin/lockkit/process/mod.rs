//! Starts, signals and terminates the child process of `lockkit run`.

pub(crate) mod child;
pub(crate) mod exec_shim;
pub(crate) mod orphans;
pub(crate) mod signals;
pub(crate) mod supervisor;
pub(crate) mod terminal;
pub(crate) mod timing;
