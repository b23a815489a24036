//! Integration tests of the test runner and the server fixtures.

#![cfg(test)] // Lets clippy treat helper functions as test code.

mod servers;
mod suite;
mod tables;
