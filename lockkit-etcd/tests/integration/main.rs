//! Integration tests of the etcd backend, on real servers.

#![cfg(test)] // Lets clippy treat helper functions as test code.

mod batches;
mod cases;
mod clients;
mod clusters;
mod connections;
mod credentials;
mod deployment;
mod deposed;
mod faults;
mod grpc_proxy;
mod handover;
mod in_doubt;
mod interop;
mod latency;
mod lingering;
mod moves;
mod outage;
mod permissions;
mod quota;
mod raw_names;
mod read_only;
mod repeated_try;
mod resume;
mod stalled_leader;
mod tls;
mod unconfirmed;
mod watermarks;
