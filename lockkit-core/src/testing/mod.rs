//! Utilities for testing backends and code that uses locks.

use std::sync::atomic::Ordering;

use std::time::Duration;

use crate::api::Core;
use crate::backend::Settings;
pub use crate::memory::test_lock::TestLock;
use crate::runtime::{Scheduler, background};
use crate::types::{BootInstant, Capabilities, Clock};

/// # For tests
impl Core {
    /// Like [`Core::new`], but reads the time from `clock`.
    pub fn with_clock(capabilities: Capabilities, settings: Settings, clock: Clock) -> Self {
        Self::with_scheduler(capabilities, settings, Scheduler::Background(clock))
    }

    /// Returns how many acquires and releases a batch has confirmed.
    pub fn batched_requests(&self) -> u64 {
        self.0.batched.get()
    }

    /// Returns how many claims have started as [followers](crate::ClaimOps::follow).
    pub fn chained_grants(&self) -> u64 {
        self.client().chained_grants.load(Ordering::Relaxed)
    }

    /// Returns the number of claims that are being cleaned up in the background.
    pub fn cleaning_up(&self) -> usize {
        self.cleanups().count()
    }
}

/// Returns the time on the clock of `core`, which is simulated for a [`TestLock`].
pub fn now(core: &Core) -> BootInstant {
    core.scheduler().now()
}

/// Waits for `time` on the clock of `core`.
///
/// # Cancel safety
/// Cancel-safe.
pub async fn sleep(core: &Core, time: Duration) {
    core.scheduler().sleep_until(now(core) + time).await;
}

/// Creates a core that shares the clock of `other`, which is simulated for a [`TestLock`].
pub fn core_on_clock_of(other: &Core, capabilities: Capabilities, settings: Settings) -> Core {
    let core = Core::with_scheduler(capabilities, settings, other.scheduler().clone());
    if other.sends_requests() { core } else { core.without_requests() }
}

/// Makes the client send every acquire, renewal and release that a batch can serve as a batch, even of
/// one.
pub fn batch_every_request(core: &Core) {
    core.0.batched.ignore_pending();
}

/// Returns the number of tasks on the background runtime. Each waiter, in-flight renewal and
/// cleanup has one; an idle held lock has none.
pub fn background_tasks() -> usize {
    background::running().map_or(0, |thread| thread.handle().metrics().num_alive_tasks())
}

/// Returns the number of timers in this process's watchdog. Each live claim has one.
pub fn watchdog_entries() -> usize {
    background::running().map_or(0, |thread| thread.timers().len())
}
