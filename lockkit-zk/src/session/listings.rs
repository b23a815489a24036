//! Shares the listings of a semaphore's queue among the waiters of one session, so that a change
//! of the queue costs the session one request, however many of its claims wait.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use lockkit_core::support::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::quorum::Proof;
use crate::format::queue::WaitQueue;

/// The children of a lock node.
#[derive(Debug)]
pub(crate) struct Listing {
    /// From a write that preceded the listing, which can therefore start a lease.
    pub(crate) proof: Proof,
    pub(crate) children: Vec<String>,
    pub(crate) queue: WaitQueue,
    /// The id of the last transaction that created or deleted a child.
    pub(crate) pzxid: i64,
}

/// The latest listing, or `None` before the first.
pub(crate) type Latest = Option<Arc<Listing>>;

/// The successive listings of one lock node. Dropping it stops the task that publishes them.
#[derive(Debug)]
pub(crate) struct Feed {
    receiver: watch::Receiver<Latest>,
    task: JoinHandle<()>,
}

impl Feed {
    /// Returns the first listing that satisfies `condition`, starting with the latest, or `None` if
    /// the task ends first.
    pub(crate) async fn find(&self, condition: impl Fn(&Listing) -> bool) -> Option<Arc<Listing>> {
        let mut receiver = self.receiver.clone();
        let found = receiver.wait_for(|latest| latest.as_deref().is_some_and(&condition)).await;
        found.ok()?.clone()
    }

    fn has_ended(&self) -> bool {
        self.receiver.has_changed().is_err()
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The feeds that are in use, by the path of their lock node.
#[derive(Debug, Default)]
pub(crate) struct Listings(Mutex<HashMap<String, Weak<Feed>>>);

impl Listings {
    /// Returns the feed of `lock`. If none is running, calls `start`, which spawns the task that
    /// publishes the listings, or returns `None` if it cannot.
    pub(crate) fn feed(
        &self,
        lock: &str,
        start: impl FnOnce(watch::Sender<Latest>) -> Option<JoinHandle<()>>,
    ) -> Option<Arc<Feed>> {
        let mut feeds = self.0.lock();
        if let Some(feed) = feeds.get(lock).and_then(Weak::upgrade)
            && !feed.has_ended()
        {
            return Some(feed);
        }
        let (sender, receiver) = watch::channel(None);
        let feed = Arc::new(Feed { receiver, task: start(sender)? });
        feeds.retain(|_, feed| feed.strong_count() > 0);
        feeds.insert(lock.to_owned(), Arc::downgrade(&feed));
        Some(feed)
    }
}
