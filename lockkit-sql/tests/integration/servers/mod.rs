//! Tests against PostgreSQL and MariaDB, mainly of the `table` and `version` strategies.

#![cfg(feature = "server")]

mod authority;
mod batches;
mod clocks;
mod cost;
mod credentials;
mod errors;
mod failover_risks;
mod faults;
mod fencing;
mod hosts;
mod jobs;
mod labels;
mod long_polls;
mod privileges;
mod races;
mod rows;
mod runtimes;
mod schemas;
mod sessions;
mod stale;
mod tls;
mod urls;
mod wakeups;
mod watermarks;
