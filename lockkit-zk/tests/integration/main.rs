//! Integration tests of the ZooKeeper backend, on real servers.

#![cfg(test)] // Lets clippy treat helper functions as test code.

mod faults;
mod interop;
