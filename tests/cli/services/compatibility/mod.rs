//! Runs the released CLI and the current one against the same stores and files.
//!
//! `scripts/release/compatibility.sh` builds the released CLI and runs these tests.

mod files;
mod fixture;
mod locking;
mod stores;
