//! Integration tests of the Redis backends, on real servers.
//!
//! Ids such as `RED-07` in comments refer to known failure cases in `conformance-tests/CASES.md`.

#![cfg(test)] // Lets clippy treat helper functions as test code.

mod batches;
mod chains;
mod cluster;
mod credentials;
mod current_servers;
mod deployment;
mod eviction;
mod faults;
mod fencing_check;
mod grace;
mod handover;
mod helpers;
mod interop;
mod leaks;
mod owners;
mod raw_names;
mod redlock;
mod refusals;
mod scripts;
mod sentinel;
mod tls;
mod twemproxy;
mod urls;
mod valkey;
mod watermarks;
