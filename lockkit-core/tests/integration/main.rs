//! Integration tests of the engine, on the memory backend.
//!
//! Tests run on simulated time and assert exact times, unless they need real threads or a store
//! with a FIFO queue.

#![cfg(test)] // Lets clippy treat helper functions as test code.

mod admin;
mod basics;
mod cancel;
mod chaos;
mod cleanup;
mod close;
mod common;
mod credentials;
mod deadlines;
mod errors;
mod events;
mod failover;
mod fence_offset;
mod fencing;
mod forked;
mod handoff;
mod hold_limits;
mod limits;
mod logging;
mod loss;
mod outages;
mod overload;
mod pools;
mod queue;
mod reentrancy;
mod reentry_limits;
mod retries;
mod sessions;
mod stalls;
mod suspend;
mod text_keys;
mod traffic;
mod unusual_backend;
mod wakers;
mod yielding;
