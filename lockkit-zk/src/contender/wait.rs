//! Watches and polls the predecessor of a waiting claim.

use std::sync::Arc;

use lockkit_core::{Attempt, Lease, Mode, Watched};
use zookeeper_client::Error as ZkError;

use super::{ZkContender, busy, is_listing_recent};
use crate::error::{RequestResult, classify};
use crate::format::decode_holder;
use crate::format::queue::{self, Predecessor};
use crate::notify::PredecessorWatch;
use crate::session::Session;
use crate::store::nodes;

impl ZkContender {
    /// Ends the wait after a grant.
    pub(super) fn finish_waiting(&mut self) {
        self.watch = None;
        self.predecessor = None;
        self.waited = false;
    }

    /// Takes the lock from the node directly before this claim's. The lease starts at the quorum write that
    /// preceded the last listing, which is usually the creation of the node.
    pub(super) fn follow_predecessor(&mut self) -> Option<(u64, Lease)> {
        let session = self.session()?;
        let node = self.node.as_ref()?;
        let sent = node.confirmed?;
        if !is_listing_recent(&session, sent) {
            return None;
        }
        let fence = u64::try_from(node.czxid).ok()?;
        self.lease_start = Some(sent);
        self.finish_waiting();
        Some((fence, session.lease(sent)))
    }

    /// Watches `predecessor` and reads the holder from the node at `head`. Returns `None` if the
    /// predecessor has changed.
    pub(super) async fn watch_predecessor(
        &mut self,
        session: &Arc<Session>,
        predecessor: Predecessor,
        head: String,
    ) -> RequestResult<Option<Attempt>> {
        self.waited = true;
        let path = match &predecessor {
            Predecessor::None => return Ok(None),
            Predecessor::Node(name) => self.paths.path(name),
            Predecessor::Waiter(name) if self.are_permits_announced() => self.paths.path(name),
            Predecessor::Waiter(_) | Predecessor::AnyHolder => {
                return self.watch_holders(session, &head).await;
            }
        };
        let zk = &session.zk;
        let read_head = path != head;
        let holder =
            async { if read_head { nodes::read_holder(session, &head).await } else { Ok(None) } };
        let quota = session.reserve_watch(&path);
        let watched = async {
            if quota.is_none() {
                return zk.get_data(&path).await.map(|(data, stat)| (data, stat, None));
            }
            let watched = zk.get_and_watch_data(&path).await;
            watched.map(|(data, stat, watcher)| (data, stat, Some(watcher)))
        };
        let (watched, holder) = tokio::join!(watched, holder);
        let (data, stat, watcher) = match watched {
            Ok(watched) => watched,
            Err(ZkError::NoNode) => return Ok(None),
            Err(error) => return Err(classify(&path, error)),
        };
        if matches!(predecessor, Predecessor::Waiter(_)) && stat.version != 0 {
            // That waiter announced its permit before the watch was set.
            return self.watch_holders(session, &head).await;
        }
        let holder = if read_head { holder? } else { decode_holder(&path, &data, &stat) };
        let (watch, wake) = PredecessorWatch::on_node(
            &session.driver,
            watcher.zip(quota),
            path,
            u64::try_from(stat.czxid).ok(),
            holder.clone().map(|holder| (head, holder)),
        );
        self.watch = Some(watch);
        Ok(Some(busy(wake, holder)))
    }

    /// Watches the head of the queue, without joining the queue.
    pub(super) async fn watch_head(&mut self) -> RequestResult<Watched> {
        let session = self.store.default_session().await?;
        loop {
            let lock = &self.paths.lock;
            let claims = queue::parse_claims(nodes::children(&session, lock).await?);
            let queue = nodes::sort_queue(&session, lock, claims).await?;
            let Some(head) = queue.head() else { return Ok(Watched::Free) };
            let holder = head.parsed.token;
            let path = self.paths.path(&head.name);
            if let Some(watch) = self.watch.as_ref().filter(|watch| watch.is_set()) {
                // Subscribe first, so that a notification in between is not lost.
                let wake = watch.subscribe();
                if watch.node.as_ref() == Some(&path) && !watch.has_fired() {
                    return Ok(Watched::Busy { wake, holder, free_in: None });
                }
            }
            let predecessor = Predecessor::Node(head.name.clone());
            if let Some(Attempt::Busy { wake, .. }) =
                self.watch_predecessor(&session, predecessor, path).await?
            {
                return Ok(Watched::Busy { wake, holder, free_in: None });
            }
        }
    }

    /// Confirms that the claim must keep waiting, or returns `None` if the queue must be listed.
    ///
    /// Checks that both the claim's node and its predecessor still exist: the former may have been
    /// deleted externally, and a notification about the latter may have been lost.
    pub(super) async fn poll_predecessor(
        &mut self,
        session: &Arc<Session>,
    ) -> RequestResult<Option<Attempt>> {
        if let Some((predecessor, head)) = self.predecessor.take() {
            return self.watch_predecessor(session, predecessor, head).await;
        }
        if let Mode::Permit { .. } = self.claim.mode {
            // The predecessor may have acquired a permit and failed to rewrite its node. Only the
            // full queue shows that.
            return Ok(None);
        }
        let (Some(node), Some(watch)) = (&self.node, &mut self.watch) else {
            return Ok(None);
        };
        // Subscribe before reading, so that a concurrent notification is not lost.
        let wake = watch.subscribe();
        let Some(watched) = &watch.node else { return Ok(None) };
        if watch.has_fired() {
            return Ok(None);
        }
        // If the watch quota was exhausted but now has room, list the queue again to set a watch.
        if !watch.is_set() && session.reserve_watch(watched).is_some() {
            return Ok(None);
        }
        let own = self.paths.path(&node.name);
        let holder_path =
            watch.holder.as_ref().map(|(path, _)| path).filter(|path| *path != watched);
        let exists = async |path: &str| nodes::stat(session, path).await.map(|stat| stat.is_some());
        let held = async {
            match holder_path {
                Some(path) => exists(path).await,
                None => Ok(true),
            }
        };
        let (own, watched, held) = tokio::join!(exists(&own), exists(watched), held);
        if !(own? && watched?) {
            return Ok(None);
        }
        if !held? {
            // The holder has changed. Identifying the new one would cost every waiter a request.
            watch.holder = None;
        }
        let holder = watch.holder.as_ref().map(|(_, holder)| holder.clone());
        Ok(Some(busy(wake, holder)))
    }
}
