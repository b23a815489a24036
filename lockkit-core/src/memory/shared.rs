//! The state that the clients of one in-memory store share.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};

use super::store::Store;
use crate::runtime::Scheduler;
use crate::types::{BootInstant, Error, Result};
use crate::util::Mutex;

#[derive(Debug, Default)]
pub(super) struct SharedStore {
    pub(super) store: Arc<Mutex<Store>>,
    pub(super) clock: Scheduler,
    /// Set by tests to simulate an outage.
    pub(super) unavailable: Arc<AtomicBool>,
    /// Like `unavailable`, but not shared between the clients of a `TestLock`.
    pub(super) disconnected: AtomicBool,
}

impl SharedStore {
    /// Returns the store and its current time, for one request.
    pub(super) fn access(&self) -> Result<(MutexGuard<'_, Store>, BootInstant)> {
        if self.unavailable.load(Ordering::Acquire) || self.disconnected.load(Ordering::Acquire) {
            return Err(Error::unavailable("the test has made the store unavailable"));
        }
        Ok((self.store.lock(), self.clock.now()))
    }
}
