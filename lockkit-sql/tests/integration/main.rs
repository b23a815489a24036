//! Integration tests of the SQL backends, on real files and servers.

#![cfg(test)] // Lets clippy treat helper functions as test code.

mod claims;
mod clients;
mod common;
mod files;
mod pinned;
mod processes;
mod resume;
mod servers;
mod sqlite_batches;
mod sqlite_fencing;
mod sqlite_fencing_check;
mod sqlite_races;
#[cfg(target_os = "linux")]
mod sqlite_syscalls;
mod sqlite_watermarks;
