//! Integration tests of the example service and its metrics.

#![cfg(test)] // Lets clippy treat helper functions as test code.

mod metrics;
mod program;
