//! Runs a released version and the current one against the same stores and files.
//!
//! `scripts/release/compatibility.sh` builds each release and runs these tests against it.

mod attempts;
mod cut_over;
mod fencing;
mod fencing_client;
mod files;
mod fixture;
mod jobs;
mod locking;
mod schedules;
mod stores;
mod ticket_client;
mod tickets;
