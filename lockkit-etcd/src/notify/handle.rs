//! The waiter's end of a watch.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use lockkit_core::support::Mutex;
use lockkit_core::{Bell, Wake};
use tokio::sync::mpsc::UnboundedSender;

use super::{Command, WatchTarget};

/// What the watcher task reports about one watch. It sets a field before it notifies.
#[derive(Debug, Default)]
pub(super) struct WatchStatus {
    pub(super) bell: Bell,
    /// Whether the server rejected or cancelled the watch.
    pub(super) broken: AtomicBool,
    /// Whether the server has confirmed the watch on the current stream.
    pub(super) live: AtomicBool,
    /// The latest revision at which the target may have been deleted: that of the last deletion, or
    /// else the last one before the watch started.
    pub(super) changed_at: AtomicI64,
}

/// How many watches a client has for each target.
pub(super) type WatchCounts = Mutex<HashMap<WatchTarget, usize>>;

/// The waiter's end of a watch. Dropping it cancels the watch.
#[derive(Debug)]
pub(crate) struct WatchHandle {
    id: i64,
    target: WatchTarget,
    status: Arc<WatchStatus>,
    commands: UnboundedSender<Command>,
    counts: Arc<WatchCounts>,
}

impl WatchHandle {
    pub(super) fn new(
        id: i64,
        target: WatchTarget,
        status: Arc<WatchStatus>,
        commands: UnboundedSender<Command>,
        counts: Arc<WatchCounts>,
    ) -> Self {
        *counts.lock().entry(target.clone()).or_default() += 1;
        Self { id, target, status, commands, counts }
    }

    /// Whether another waiter could use the watch, and the client has no other for its target.
    pub(super) fn is_worth_keeping(&self) -> bool {
        // The other kind of target is specific to one claim.
        matches!(self.target, WatchTarget::Key(_))
            && self.counts.lock().get(&self.target) == Some(&1)
    }

    pub(crate) fn subscribe(&self) -> Wake {
        self.status.bell.listen()
    }

    /// Subscribes to a watch that is already running. The receiver is notified immediately if the
    /// target may have been deleted at or after revision `from`.
    pub(super) fn subscribe_from(&self, from: i64) -> Wake {
        let wake = self.subscribe();
        if self.status.changed_at.load(Ordering::Acquire) >= from || self.is_broken() {
            self.status.bell.ring();
        }
        wake
    }

    /// Whether the server rejected or cancelled the watch.
    pub(crate) fn is_broken(&self) -> bool {
        self.status.broken.load(Ordering::Acquire)
    }

    /// Whether events arrive. The waiter is notified when that ends.
    pub(crate) fn is_live(&self) -> bool {
        self.status.live.load(Ordering::Acquire) && !self.is_broken()
    }

    /// Whether the watch is active and covers `target`.
    pub(crate) fn is_for(&self, target: &WatchTarget) -> bool {
        self.target == *target && !self.is_broken()
    }
}

impl Drop for WatchHandle {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        match counts.get_mut(&self.target) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(counts.remove(&self.target)),
        }
        drop(counts);

        // If the client has been dropped, there is no watch to cancel.
        let _ = self.commands.send(Command::Cancel(self.id));
    }
}
