//! Integration tests of the etcd backend, on real servers.

#![cfg(test)] // Lets clippy treat helper functions as test code.

mod batches;
mod cases;
mod clients;
mod deposed;
mod faults;
mod handover;
mod in_doubt;
mod interop;
mod latency;
mod moves;
mod outage;
mod tls;
