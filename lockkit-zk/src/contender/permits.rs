//! Notifies the waiters of a semaphore.
//!
//! The first waiters follow their session's [listings](crate::session::listings) of the queue. Each
//! later one watches an earlier waiter, which rewrites its node when it acquires a permit.

use std::sync::Arc;

use lockkit_core::{Attempt, Mode};
use tokio::sync::watch;
use zookeeper_client::{Acl, Permission};

use super::{ZkContender, busy, grant_write_age};
use crate::client::pipelined;
use crate::error::RequestResult;
use crate::format::{encode_label, queue};
use crate::notify::PredecessorWatch;
use crate::session::Session;
use crate::session::listings::{Latest, Listing};
use crate::store::{Store, nodes};

impl ZkContender {
    /// Rewrites the node of a granted permit, which notifies the waiters that watch it.
    pub(super) fn announce_permit(&self, session: &Session) {
        if let (Some(node), Mode::Permit { .. }) = (&self.node, self.claim.mode) {
            let label = encode_label(self.claim.label.as_deref());
            // The driver sends the request without being polled. If it fails, the next poll of
            // those waiters detects the change.
            drop(session.zk.set_data(&self.paths.path(&node.name), label, None));
        }
    }

    /// Whether every user that can join the queue may [rewrite](Self::announce_permit) its node.
    pub(super) fn are_permits_announced(&self) -> bool {
        let may_rewrite = |entry: &Acl| {
            !entry.permission().has(Permission::CREATE) || entry.permission().has(Permission::WRITE)
        };
        self.store.acls.below(&self.paths.lock).iter().all(may_rewrite)
    }

    /// Watches the queue until the claim has a permit or has lost its node, and reads the holder
    /// from the node at `head`.
    pub(super) async fn watch_holders(
        &mut self,
        session: &Arc<Session>,
        head: &str,
    ) -> RequestResult<Option<Attempt>> {
        let Some(node) = &self.node else { return Ok(None) };
        let lock = &self.paths.lock;
        let feed = session.listings.feed(lock, |sender| {
            let quota = session.reserve_watch(lock)?;
            let store = Arc::clone(&self.store);
            let session = Arc::clone(session);
            let lock = lock.clone();
            Some(tokio::spawn(async move {
                let _quota = quota;
                // After a failure, the waiters list the queue themselves and report any error.
                while publish(&store, &session, &lock, &sender).await.is_some() {}
            }))
        });
        let name = node.name.clone();
        let czxid = node.czxid;
        let ends_wait = move |listing: &Listing| {
            // An earlier listing lacks the node because it did not exist yet.
            listing.pzxid >= czxid && !listing.queue.is_waiting(&name)
        };
        let (watch, wake) = PredecessorWatch::on_listing(feed, ends_wait);
        let holder = nodes::read_holder(session, head).await?;
        self.watch = Some(watch);
        Ok(Some(busy(wake, holder)))
    }
}

/// Publishes one listing of `lock`, and waits until its children change. Returns `None` on failure.
async fn publish(
    store: &Store,
    session: &Session,
    lock: &str,
    sender: &watch::Sender<Latest>,
) -> Option<()> {
    session.ready().await.ok()?;
    let write = store.quorum_write(session, grant_write_age(session));
    let (proof, listed) = pipelined(write, session.zk.get_and_watch_children(lock)).await;
    let (children, stat, watcher) = listed.ok()?;
    let changed = session.driver.fired(watcher);
    let claims = queue::parse_claims(children.clone());
    let queue = nodes::sort_queue(session, lock, claims).await.ok()?;
    let listing = Listing { proof: proof.ok()?, children, queue, pzxid: stat.pzxid };
    sender.send_replace(Some(Arc::new(listing)));
    changed.await;
    Some(())
}
