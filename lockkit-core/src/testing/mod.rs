//! Utilities for testing backends and code that uses locks.

mod faulty;

pub use faulty::{Exchanged, Fault, Faulty, Op, Outcome};

pub use crate::memory::test_lock::TestLock;
use crate::runtime::background;

/// Returns the number of tasks on the background runtime. Each waiter, in-flight renewal and
/// cleanup has one; an idle held lock has none.
#[doc(alias = "background_tasks")]
pub fn lock_thread_tasks() -> usize {
    background::running().map_or(0, |thread| thread.handle().metrics().num_alive_tasks())
}

/// Returns the number of timers in this process's watchdog. Each live claim has one.
pub fn watchdog_entries() -> usize {
    background::running().map_or(0, |thread| thread.timers().len())
}
