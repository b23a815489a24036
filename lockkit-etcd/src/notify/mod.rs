//! Release notifications. All waiters of a client share one watch stream, opened on demand.

mod handle;
mod idle;
mod watch;
mod watcher;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use lockkit_core::Wake;
use lockkit_core::support::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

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
#[derive(Debug)]
pub(crate) struct Notifier {
    channel: Arc<CommandChannel>,
    endpoints: Arc<Endpoints>,
    next_id: AtomicI64,
    idle: IdleWatches,
    counts: Arc<WatchCounts>,
}

/// The channel to the watcher task. Empty while the task is not running.
#[derive(Debug, Default)]
pub(crate) struct CommandChannel(Mutex<Option<UnboundedSender<Command>>>);

#[derive(Debug)]
pub(crate) enum Command {
    Add(Watch),
    Cancel(i64),
}

impl Notifier {
    pub(crate) fn new(endpoints: Arc<Endpoints>) -> Self {
        let (channel, idle, counts) = Default::default();
        Self { channel, endpoints, next_id: AtomicI64::new(1), idle, counts }
    }

    /// Watches for deletions of `target` at or after revision `from`. If the server starts the
    /// watch later than that, the waiter is notified once so that it reads the queue again.
    pub(crate) fn watch(&self, target: WatchTarget, from: i64) -> (WatchHandle, Wake) {
        if let Some(handle) = self.idle.take(&target) {
            let wake = handle.subscribe_from(from);
            return (handle, wake);
        }
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (status, channel) = (Arc::default(), Arc::clone(&self.channel));
        let watch = Watch::new(id, target.clone(), from, Arc::clone(&status));
        let handle = WatchHandle::new(id, target, status, channel, Arc::clone(&self.counts));
        let wake = handle.subscribe();
        let start = |commands| {
            let watcher =
                Watcher::new(Arc::downgrade(&self.channel), Arc::clone(&self.endpoints), commands);
            // Waiters are always polled in the context of the background runtime.
            tokio::spawn(watcher.run());
        };
        self.channel.send(Command::Add(watch), start);
        (handle, wake)
    }

    /// Offers the watch of a finished wait to the next waiter.
    pub(crate) fn recycle(&self, watch: WatchHandle) {
        if watch.is_worth_keeping() {
            self.idle.insert(watch);
        }
    }
}

impl CommandChannel {
    /// Sends `command`, and calls `start` with a new receiver if the task is not running.
    fn send(&self, command: Command, start: impl FnOnce(UnboundedReceiver<Command>)) {
        let mut sender = self.0.lock();
        let command = match &*sender {
            Some(tx) => match tx.send(command) {
                Ok(()) => return,
                Err(unsent) => unsent.0,
            },
            None => command,
        };
        let (tx, commands) = unbounded_channel();
        // Cannot fail, because the receiver is still in scope.
        let _ = tx.send(command);
        *sender = Some(tx);
        drop(sender);
        start(commands);
    }

    /// Closes the channel unless a command is queued. Returns whether it was closed.
    fn close_if_empty(&self, commands: &UnboundedReceiver<Command>) -> bool {
        let mut sender = self.0.lock();
        if commands.is_empty() {
            *sender = None;
            return true;
        }
        false
    }
}
