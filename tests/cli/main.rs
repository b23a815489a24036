//! End-to-end tests of the command-line tool, with real processes, signals and stores.
//!
//! IDs such as CLI-01 refer to `conformance-tests/CASES.md`.

#![allow(clippy::unwrap_used)]

mod blocked_output;
mod compare;
#[cfg(target_os = "linux")]
mod containers;
mod contention;
mod descendants;
mod doctor_file;
mod escapes;
mod exits;
mod generate;
mod hold_limits;
mod input;
mod jobs;
mod keys;
mod layout;
mod loss;
mod migrate;
mod misplaced;
mod once_per;
mod passwords;
mod reports;
mod requirements;
mod sandbox;
mod schedule;
mod selection;
#[cfg(all(
    feature = "redis",
    feature = "etcd",
    feature = "zk",
    feature = "postgres",
    feature = "mysql"
))]
mod services;
mod signals;
mod start_failures;
mod stop_margin;
mod terminal;
mod usage;
