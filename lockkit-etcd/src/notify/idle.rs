//! Keeps the watches of finished waits for reuse.
//!
//! etcd reads its revision and registers a watch in two steps. A write between them puts the new
//! watch in the past, which delays its events by up to 100 ms and stalls the whole queue. Key names
//! are reused, so under contention the next waiter often has the same predecessor and can take over
//! a running watch instead.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::support::Mutex;
use tokio::time::{Instant, sleep_until};

use super::{WatchHandle, WatchTarget};

/// Covers a short hold and the next acquire. Short, because an idle watch still receives events.
const KEEP_FOR: Duration = Duration::from_millis(50);

/// Watches without a waiter, and when each is cancelled.
#[derive(Debug, Default)]
pub(super) struct IdleWatches(Arc<Mutex<Vec<(WatchHandle, Instant)>>>);

impl IdleWatches {
    /// Must be called in the context of the background runtime.
    pub(super) fn insert(&self, watch: WatchHandle) {
        let until = Instant::now() + KEEP_FOR;
        self.0.lock().push((watch, until));
        let watches = Arc::downgrade(&self.0);
        tokio::spawn(async move {
            sleep_until(until).await;
            if let Some(watches) = watches.upgrade() {
                watches.lock().retain(|(_, other)| *other > until);
            }
        });
    }

    pub(super) fn take(&self, target: &WatchTarget) -> Option<WatchHandle> {
        let mut watches = self.0.lock();
        let index = watches.iter().position(|(watch, _)| watch.is_for(target))?;
        Some(watches.swap_remove(index).0)
    }
}
