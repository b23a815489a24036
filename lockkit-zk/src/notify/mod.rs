//! Release notifications. Each waiter has one ZooKeeper watch, on its predecessor.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use lockkit_core::{Bell, Holder, Wake};
use tokio::task::JoinHandle;
use zookeeper_client::OneshotWatcher;

use crate::client::DriverTask;
use crate::session::WatchPermit;

/// A waiter's watch. Dropping it removes the watch from the server.
#[derive(Debug)]
pub(crate) struct PredecessorWatch {
    notifier: Arc<Bell>,
    fired: Arc<AtomicBool>,
    /// Forwards the watch event. `None` if the watch quota was exhausted, so the waiter only polls.
    task: Option<JoinHandle<()>>,
    /// The predecessor's path, or `None` for a watch on the lock node's children.
    pub(crate) node: Option<String>,
    /// The path and description of the holder when the watch was set.
    pub(crate) holder: Option<(String, Holder)>,
    _permit: Option<WatchPermit>,
}

impl PredecessorWatch {
    /// Must be called in the context of the background runtime.
    pub(crate) fn new(
        driver: &DriverTask,
        watcher: Option<(OneshotWatcher, WatchPermit)>,
        node: Option<String>,
        holder: Option<(String, Holder)>,
    ) -> Self {
        let (notifier, fired) = (Arc::new(Bell::new()), Arc::new(AtomicBool::new(false)));
        let (watcher, permit) = watcher.unzip();
        let task = watcher.map(|watcher: OneshotWatcher| {
            let (notifier, fired) = (Arc::clone(&notifier), Arc::clone(&fired));
            let changed = driver.fired(watcher);
            tokio::spawn(async move {
                // This also resolves when the session ends, but not on a reconnect: the driver
                // restores the watch, and the server then reports any missed change.
                changed.await;
                fired.store(true, Ordering::Release);
                notifier.ring();
            })
        });
        Self { notifier, fired, task, node, holder, _permit: permit }
    }

    pub(crate) fn subscribe(&self) -> Wake {
        self.notifier.listen().reliable_if(self.is_set())
    }

    /// Whether a watch was set on the server.
    pub(crate) fn is_set(&self) -> bool {
        self.task.is_some()
    }

    pub(crate) fn has_fired(&self) -> bool {
        self.fired.load(Ordering::Acquire)
    }
}

impl Drop for PredecessorWatch {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}
