//! Integration tests of the Kubernetes backend, on a real API server.

#![cfg(test)] // Lets clippy treat helper functions as test code.

mod client_go;
mod config;
mod credentials;
mod expiry;
mod faults;
mod fixture;
mod in_doubt;
mod interop;
mod permissions;
mod storage;
