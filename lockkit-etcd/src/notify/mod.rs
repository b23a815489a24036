//! Release notifications. All waiters of a client share one watch stream, opened on demand.

mod watch;
mod watcher;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use lockkit_core::support::Mutex;
use lockkit_core::{Bell, Wake};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::client::Endpoints;
use watch::Watch;
use watcher::Watcher;

/// The deletions that unblock a waiter.
#[derive(Debug, Clone, PartialEq, Eq)]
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
        Self { channel: Arc::default(), endpoints, next_id: AtomicI64::new(1) }
    }

    /// Watches for deletions of `target` at or after revision `from`. If the server starts the
    /// watch later than that, the waiter is notified once so that it reads the queue again.
    pub(crate) fn watch(&self, target: WatchTarget, from: i64) -> WatchHandle {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let bell = Arc::new(Bell::new());
        let broken = Arc::new(AtomicBool::new(false));
        let watch = Watch::new(id, target.clone(), from, Arc::clone(&bell), Arc::clone(&broken));
        let start = |commands| {
            let watcher =
                Watcher::new(Arc::downgrade(&self.channel), Arc::clone(&self.endpoints), commands);
            // Waiters are always polled in the context of the background runtime.
            tokio::spawn(watcher.run());
        };
        self.channel.send(Command::Add(watch), start);
        WatchHandle { id, target, bell, broken, channel: Arc::clone(&self.channel) }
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

/// The waiter's end of a watch. Dropping it cancels the watch.
#[derive(Debug)]
pub(crate) struct WatchHandle {
    id: i64,
    target: WatchTarget,
    bell: Arc<Bell>,
    broken: Arc<AtomicBool>,
    channel: Arc<CommandChannel>,
}

impl WatchHandle {
    pub(crate) fn subscribe(&self) -> Wake {
        self.bell.listen()
    }

    /// Whether the server rejected or cancelled the watch.
    pub(crate) fn is_broken(&self) -> bool {
        self.broken.load(Ordering::Acquire)
    }

    /// Whether the watch is active and covers `target`.
    pub(crate) fn is_for(&self, target: &WatchTarget) -> bool {
        self.target == *target && !self.is_broken()
    }
}

impl Drop for WatchHandle {
    fn drop(&mut self) {
        if let Some(tx) = &*self.channel.0.lock() {
            // If the task has ended, there is no watch to cancel.
            let _ = tx.send(Command::Cancel(self.id));
        }
    }
}
