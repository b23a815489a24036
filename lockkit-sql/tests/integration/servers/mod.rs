//! Tests against PostgreSQL and MariaDB, mainly of the `table` and `version` strategies.

#![cfg(feature = "server")]

mod authority;
mod batches;
mod clocks;
mod cost;
mod errors;
mod failover_risks;
mod faults;
mod fencing;
mod long_polls;
mod rows;
mod schemas;
mod sessions;
mod tls;
mod wakeups;
