//! Tests against PostgreSQL and MariaDB, mainly of the `table` and `version` strategies.

#![cfg(feature = "server")]

mod authority;
mod batches;
mod binary_log;
mod checked_writes;
mod clocks;
mod closing;
mod confirmation;
mod cost;
mod credentials;
mod demotion;
mod errors;
mod exclusive_batches;
mod failover_risks;
mod faults;
mod fencing;
mod footprint;
mod grace;
mod hosts;
mod identity;
mod jobs;
mod labels;
mod locked_rows;
mod long_polls;
mod missing_schemas;
mod pgpool;
mod privileges;
mod races;
mod refusals;
mod refused_connections;
mod refused_writes;
mod routing;
mod row_security;
mod rows;
mod runtimes;
mod schemas;
mod sessions;
mod stale;
mod stalled_commits;
mod sweeps;
mod tls;
mod triggers;
mod urls;
mod wakeups;
mod watermarks;
