//! Release notifications. All waiters of a client share one watch stream, opened on demand.

mod handle;
mod idle;
mod watch;
mod watcher;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use lockkit_core::Wake;
use lockkit_core::support::{Listener, OnDemand};
use tokio::sync::Mutex;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use crate::client::Endpoints;
use handle::WatchCounts;
pub(crate) use handle::WatchHandle;
use idle::IdleWatches;
use watch::Watch;
use watcher::Watcher;

/// The deletions that unblock a waiter.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum WatchTarget {
    /// The deletion of this key.
    Key(Vec<u8>),
    /// The deletion of `count` keys in `range` whose create revision is below `created_before`.
    Older { range: Range<Vec<u8>>, created_before: i64, count: usize },
}

/// Creates the watches of one client.
pub(crate) struct Notifier {
    task: OnDemand<Watches>,
    commands: UnboundedSender<Command>,
    next_id: AtomicI64,
    idle: IdleWatches,
}

struct Watches {
    counts: Arc<WatchCounts>,
    /// Locked by the running task. The next task takes over its watches and queued commands.
    watcher: Mutex<Watcher>,
}

#[derive(Debug)]
pub(crate) enum Command {
    Add(Watch),
    Cancel(i64),
}

impl Notifier {
    pub(crate) fn new(endpoints: Arc<Endpoints>) -> Self {
        let (commands, receiver) = unbounded_channel();
        let watcher = Mutex::new(Watcher::new(endpoints, receiver));
        let task = OnDemand::new(Watches { counts: Arc::default(), watcher });
        Self { task, commands, next_id: AtomicI64::new(1), idle: IdleWatches::default() }
    }

    /// Watches for deletions of `target` at or after revision `from`. If the server starts the
    /// watch later than that, the waiter is notified once so that it reads the queue again.
    pub(crate) fn watch(&self, target: WatchTarget, from: i64) -> (WatchHandle, Wake) {
        let (handle, wake) = match self.idle.take(&target) {
            Some(handle) => {
                let wake = handle.subscribe_from(from);
                (handle, wake)
            }
            None => self.add(target, from),
        };
        self.task.ensure_running(|watches| async move { watches.watcher.lock().await.run().await });
        (handle, wake)
    }

    fn add(&self, target: WatchTarget, from: i64) -> (WatchHandle, Wake) {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let status = Arc::default();
        let counts = Arc::clone(&self.task.listener().counts);
        let watch = Watch::new(id, target.clone(), from, Arc::clone(&status));
        let handle = WatchHandle::new(id, target, status, self.commands.clone(), counts);
        let wake = handle.subscribe();

        // Cannot fail, because `self` owns the receiver.
        let _ = self.commands.send(Command::Add(watch));
        (handle, wake)
    }

    /// Offers the watch of a finished wait to the next waiter.
    pub(crate) fn recycle(&self, watch: WatchHandle) {
        if watch.is_worth_keeping() {
            self.idle.insert(watch);
        }
    }
}

impl Listener for Watches {
    const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(400);

    fn has_waiters(&self) -> bool {
        !self.counts.lock().is_empty()
    }

    fn on_stopped(&self) {
        // Only an idle task still holds the mutex, and it has no waiter to notify.
        if let Ok(watcher) = self.watcher.try_lock() {
            watcher.on_interrupted();
        }
    }
}
