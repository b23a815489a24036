//! A counted reference to a held claim.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use super::LiveClaim;
use crate::types::{Error, Result};

/// The inside of a [`Guard`](crate::Guard). A re-entrant claim has several handles, and is released
/// with the last one.
pub(crate) struct ClaimHandle {
    pub(crate) live: Arc<LiveClaim>,
    pub(crate) fence: Option<u64>,
    released: AtomicBool,
    /// Set on release: whether this was the claim's last handle.
    was_last: OnceLock<bool>,
    unused: AtomicBool,
}

impl ClaimHandle {
    pub(super) fn new(live: Arc<LiveClaim>, fence: Option<u64>) -> Self {
        let (released, was_last, unused) = Default::default();
        Self { live, fence, released, was_last, unused }
    }

    pub(crate) fn is_released(&self) -> bool {
        self.released.load(Ordering::Acquire)
    }

    pub(crate) fn is_held(&self) -> bool {
        !self.is_released() && self.live.is_held()
    }

    pub(crate) fn ensure_held(&self) -> Result<()> {
        if self.is_held() { Ok(()) } else { Err(self.live.not_held_error()) }
    }

    /// Keeps this handle from triggering `min_hold`.
    pub(crate) fn mark_unused(&self) {
        self.unused.store(true, Ordering::Relaxed);
    }

    pub(crate) async fn release(&self) -> Result<()> {
        if self.unregister() {
            return self.live.release().await;
        }
        self.live.loss().map_or(Ok(()), |lost| Err(Error::Lost(lost)))
    }

    pub(crate) fn release_in_background(&self) {
        if !self.is_released() && self.unregister() {
            self.live.release_detached();
        }
    }

    /// Gives up this handle's reference to the claim, and returns whether it was the last
    /// reference. Idempotent.
    fn unregister(&self) -> bool {
        *self.was_last.get_or_init(|| {
            self.released.store(true, Ordering::Release);
            self.live.used.fetch_or(!self.unused.load(Ordering::Relaxed), Ordering::AcqRel);
            self.live.client.owners.drop_handle(&self.live)
        })
    }
}

impl Drop for ClaimHandle {
    fn drop(&mut self) {
        self.release_in_background();
    }
}
