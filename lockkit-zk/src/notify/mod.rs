//! Release notifications. Each waiter watches its predecessor, or follows the listings of the queue.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::FutureExt as _;
use lockkit_core::support::Mutex;
use lockkit_core::{Bell, Holder, Wake};
use tokio::task::JoinHandle;
use zookeeper_client::OneshotWatcher;

use crate::client::DriverTask;
use crate::session::WatchPermit;
use crate::session::listings::{Feed, Listing};

/// A waiter's watch. Dropping it removes the watch from the server.
#[derive(Debug)]
pub(crate) struct PredecessorWatch {
    event: Arc<Event>,
    /// Forwards the watch event. `None` if the watch quota was exhausted, so the waiter only polls.
    task: Option<JoinHandle<()>>,
    /// The predecessor's path, or `None` for a watch on the lock node's children.
    pub(crate) node: Option<String>,
    /// The path and description of the holder when the watch was set.
    pub(crate) holder: Option<(String, Holder)>,
    /// The predecessor's fencing token.
    fence: Option<u64>,
    _permit: Option<WatchPermit>,
}

#[derive(Debug, Default)]
struct Event {
    notifier: Bell,
    fired: AtomicBool,
    listing: Mutex<Option<Arc<Listing>>>,
}

/// The constructors must be called in the context of the background runtime. They also return a
/// subscription, because the watch may fire before they return.
impl PredecessorWatch {
    /// Fires when the node at `path` is modified or deleted.
    pub(crate) fn on_node(
        driver: &DriverTask,
        watcher: Option<(OneshotWatcher, WatchPermit)>,
        path: String,
        fence: Option<u64>,
        holder: Option<(String, Holder)>,
    ) -> (Self, Wake) {
        let (watcher, permit) = watcher.unzip();
        // This also resolves when the session ends, but not on a reconnect: the driver restores
        // the watch, and the server then reports any missed change.
        let changed = watcher.map(|watcher| driver.fired(watcher).map(|()| None));
        let (event, task, wake) = forward(changed);
        (Self { event, task, node: Some(path), holder, fence, _permit: permit }, wake.behind(fence))
    }

    /// Fires when `feed` has a listing that satisfies `condition`, or ends.
    pub(crate) fn on_listing(
        feed: Option<Arc<Feed>>,
        condition: impl Fn(&Listing) -> bool + Send + Sync + 'static,
    ) -> (Self, Wake) {
        let found = feed.map(|feed| async move { feed.find(condition).await });
        let (event, task, wake) = forward(found);
        (Self { event, task, node: None, holder: None, fence: None, _permit: None }, wake)
    }

    pub(crate) fn subscribe(&self) -> Wake {
        self.event.notifier.listen().reliable_if(self.is_set()).behind(self.fence)
    }

    /// Whether a watch was set on the server.
    pub(crate) fn is_set(&self) -> bool {
        self.task.is_some()
    }

    pub(crate) fn has_fired(&self) -> bool {
        self.event.fired.load(Ordering::Acquire)
    }

    /// Removes and returns the listing that fired the watch.
    pub(crate) fn take_listing(&self) -> Option<Arc<Listing>> {
        self.event.listing.lock().take()
    }
}

/// Spawns the task that fires the returned event when `trigger` resolves.
fn forward(
    trigger: Option<impl Future<Output = Option<Arc<Listing>>> + Send + 'static>,
) -> (Arc<Event>, Option<JoinHandle<()>>, Wake) {
    let event = Arc::new(Event::default());
    let wake = event.notifier.listen().reliable_if(trigger.is_some());
    let task = trigger.map(|trigger| {
        let event = Arc::clone(&event);
        tokio::spawn(async move {
            let listing = trigger.await;
            *event.listing.lock() = listing;
            event.fired.store(true, Ordering::Release);
            event.notifier.ring();
        })
    });
    (event, task, wake)
}

impl Drop for PredecessorWatch {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}
