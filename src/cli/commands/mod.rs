//! The subcommands. In each folder, `args.rs` defines the flags and `mod.rs` runs the command.

pub(crate) mod compare;
pub(crate) mod doctor;
pub(crate) mod forget;
pub(crate) mod generate;
pub(crate) mod inspect;
pub(crate) mod jobs;
pub(crate) mod list;
pub(crate) mod migrate;
mod parsers;
pub(crate) mod release;
pub(crate) mod run;
mod schedule;
pub(crate) mod watch;

/// The exit codes in the help of `forget`, `inspect`, `jobs`, `list`, `release` and `watch`.
// A line continuation after the opening quote would strip the indentation.
const COMMON_EXIT_CODES: &str = "   64  usage or configuration error, or unsupported operation
   69  the store is unavailable
   70  internal or operating system error
   77  permission denied by the store or the file system";
