//! The lock recipe: the operations of one claim, which is one acquisition of a key.
//!
//! The driver's own recipe is not used, because it does not pipeline the create and the listing,
//! and mishandles cancellation and unknown outcomes.
//!
//! Adjacent readers hold the lock together, and never overtake a waiting writer. The waiters for
//! free [`permits`] acquire them together too.

mod acquire;
mod permits;
mod release;
mod renew;
mod wait;

use std::sync::Arc;
use std::time::{Duration, Instant};

use lockkit_core::{
    Attempt, BootInstant, Claim, ClaimOps, Deadline, Holder, Lease, Released, Renewal, Result,
    Stage, Wake, Watched,
};
use zookeeper_client::Stat;

use crate::format::names::ClaimPaths;
use crate::format::queue::Predecessor;
use crate::notify::PredecessorWatch;
use crate::session::path_quota::Reservation;
use crate::session::{Registration, Session};
use crate::store::Store;

/// A lease starts at a quorum write, which proves that the session is alive. A claim that had to
/// wait reuses a write younger than the session timeout divided by this value. That usually saves a
/// write when a hot key passes to the next waiter, at the cost of an earlier first renewal.
const GRANT_REUSE_DIVISOR: u32 = 8;

/// The state of one claim, which is stored as an ephemeral sequential child of the lock node.
pub(crate) struct ZkContender {
    store: Arc<Store>,
    claim: Claim,
    paths: ClaimPaths,
    /// The claim's node, once the server has confirmed it.
    node: Option<Node>,
    /// When the claim's latest lease started.
    lease_start: Option<BootInstant>,
    /// The session of a create request whose outcome is unknown.
    in_doubt: Option<Arc<Session>>,
    /// Set when no node was found for an in-doubt create, which a paused server may still apply.
    late_create_possible: bool,
    /// Keeps the periodic cleanup in `session::orphans` from deleting the claim's nodes.
    registration: Option<Registration>,
    /// The node's share of the session's path quota.
    reservation: Option<Reservation>,
    /// The `czxid` of the lock node, if this claim created it.
    lock_czxid: Option<i64>,
    /// The predecessor and the path of the queue's head, saved by [`Stage::First`] so that the next
    /// attempt can set a watch without listing the queue again.
    predecessor: Option<(Predecessor, String)>,
    watch: Option<PredecessorWatch>,
    /// Whether the claim has had to wait for a predecessor.
    waited: bool,
    /// Whether the last listing showed the nodes of a Curator semaphore, which was not in use.
    idle_semaphore: bool,
    /// The name of the queue's head if its mode is incompatible, and when it was first seen there.
    incompatible_head: Option<(String, Instant)>,
}

/// A claim's ephemeral node. It expires with its session, so no other session may adopt it.
#[derive(Clone)]
struct Node {
    session: Arc<Session>,
    name: String,
    czxid: i64,
    /// The id of the session that created it, according to the server.
    owner: i64,
    /// The send time of the latest quorum write after which a listing has shown the node.
    confirmed: Option<BootInstant>,
    /// The node's sequence number, if it was the only node in the queue when the lock was granted.
    uncontended_sequence: Option<i32>,
}

impl Node {
    fn new(session: &Arc<Session>, name: String, stat: &Stat) -> Self {
        let czxid = stat.czxid;
        let owner = stat.ephemeral_owner;
        Self {
            session: Arc::clone(session),
            name,
            czxid,
            owner,
            confirmed: None,
            uncontended_sequence: None,
        }
    }
}

impl ZkContender {
    pub(crate) fn new(store: Arc<Store>, claim: Claim, lock: String) -> Self {
        let paths = store.namespace.claim_paths(lock, &claim);
        Self {
            store,
            claim,
            paths,
            node: None,
            lease_start: None,
            in_doubt: None,
            late_create_possible: false,
            registration: None,
            reservation: None,
            lock_czxid: None,
            predecessor: None,
            watch: None,
            waited: false,
            idle_semaphore: false,
            incompatible_head: None,
        }
    }

    /// Returns the live session that owns, or may own, a node of this claim.
    fn session(&mut self) -> Option<Arc<Session>> {
        let of_node = self.node.as_mut().map(|node| &mut node.session);
        of_node.into_iter().chain(&mut self.in_doubt).for_each(Session::follow);
        // The server deletes the nodes of a terminated session.
        self.node.take_if(|node| node.session.is_terminated());
        self.in_doubt.take_if(|session| session.is_terminated());
        self.node.as_ref().map(|node| &node.session).or(self.in_doubt.as_ref()).map(Arc::clone)
    }

    /// Like [`session`](Self::session), but reports a terminated session as the cause of the loss. The
    /// session's own task may do so only after this claim's request has returned.
    fn session_or_report_loss(&mut self) -> Option<Arc<Session>> {
        if let Some(node) = &mut self.node {
            Session::follow(&mut node.session);
            node.session.report_if_terminated();
        }
        self.session()
    }
}

impl ClaimOps for ZkContender {
    fn claim(&self) -> &Claim {
        &self.claim
    }

    async fn attempt(&mut self, stage: Stage, deadline: Deadline) -> Result<Attempt> {
        let sessions = Arc::clone(&self.store.sessions);
        let attempt = sessions.limit(deadline, self.attempt_with_retries(stage)).await?;
        if let Attempt::Granted { lease, .. } = &attempt {
            self.lease_start = Some(lease.sent);
        }
        Ok(attempt)
    }

    async fn renew(&mut self, deadline: Deadline) -> Result<Renewal> {
        let sessions = Arc::clone(&self.store.sessions);
        let renewal = sessions.limit(deadline, self.renew_in_batch(deadline)).await?;
        if let Renewal::Extended(lease) = &renewal {
            self.lease_start = Some(lease.sent);
        }
        Ok(renewal)
    }

    async fn release(&mut self, deadline: Deadline) -> Result<Released> {
        let sessions = Arc::clone(&self.store.sessions);
        sessions.limit(deadline, self.release_with_retries()).await
    }

    fn can_withdraw(&self) -> bool {
        true
    }

    /// A delayed delete names the old node, and the next one has another sequence number.
    async fn withdraw(&mut self, deadline: Deadline) -> Result<()> {
        self.release(deadline).await.map(drop)
    }

    fn follow(&mut self) -> Option<(u64, Lease)> {
        self.follow_predecessor()
    }

    async fn watch(&mut self, deadline: Deadline) -> Result<Watched> {
        let sessions = Arc::clone(&self.store.sessions);
        sessions.limit(deadline, async { Ok(self.watch_head().await?) }).await
    }

    /// Zero, because `lockkit-core` need not repeat its cleanup: a session's requests take effect
    /// in order, and `Drop` and `session::orphans` delete leftover nodes while the session lives.
    fn late_effects(&self) -> Duration {
        Duration::ZERO
    }
}

/// How old the quorum write may be that starts the lease of a claim that had to wait.
fn grant_write_age(session: &Session) -> Duration {
    session.timeout() / GRANT_REUSE_DIVISOR
}

/// Whether the quorum write that was `sent` before an earlier listing can still start such a lease. It may
/// have had [`grant_write_age`] already, and the listing may have waited for as long again.
fn is_listing_recent(session: &Session, sent: BootInstant) -> bool {
    BootInstant::now().since(sent) < grant_write_age(session) * 2
}

/// The result for a busy lock. `wake` notifies the waiter when to retry. The time until the lock
/// expires (`free_in`) is unknown.
fn busy(wake: Wake, holder: Option<Holder>) -> Attempt {
    Attempt::Busy { wake, holder, free_in: None }
}
