//! Tests of the `for-update` and `advisory` strategies, where a lock pins a connection, and of
//! locks in the application's transactions.

#![cfg(feature = "server")]

mod advisory_names;
mod barriers;
mod faults;
mod helpers;
mod idle_waiters;
mod late_grants;
mod no_fences;
mod permits;
mod pings;
mod poolers;
mod pools;
mod row_setup;
mod server_log;
mod server_pool;
mod session_pooler;
mod settings;
mod several_keys;
mod snapshots;
mod transactions;
