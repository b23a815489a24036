//! Adds a claim to the queue and decides whether it holds the lock.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lockkit_core::support::Outcome;
use lockkit_core::{Attempt, BootInstant, Error, Result, Stage, Wake};
use zookeeper_client::{Acls, CreateMode, Error as ZkError};

use super::{Node, ZkContender, busy, grant_write_age, is_listing_recent};
use crate::client::{pipelined, retry_delay};
use crate::error::{RequestError, RequestResult, classify, classify_create};
use crate::format::queue::{self, Predecessor, WaitQueue};
use crate::format::{encode_label, foreign};
use crate::notify::PredecessorWatch;
use crate::session::Session;
use crate::store::{Retries, nodes};

/// How long a node with an incompatible mode must head the queue before the attempt fails. That
/// node may belong to a claim that was itself rejected and is about to delete the node.
const INCOMPATIBLE_GRACE: Duration = Duration::from_millis(50);

/// The queue, and the send time of the quorum write that preceded reading it, if any.
type Snapshot = (Option<BootInstant>, WaitQueue);

impl ZkContender {
    pub(super) async fn attempt_with_retries(&mut self, stage: Stage) -> Result<Attempt> {
        let mut retries = Retries::default();
        loop {
            match self.attempt_once(stage).await {
                Ok(Some(result)) => return Ok(result),
                Ok(None) => {}
                Err(error) if retries.prepare(&self.store, &error).await => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Joins or checks the queue once. Here and in the steps below, `None` means that the result is
    /// inconclusive, usually because the queue changed, and the caller must try again.
    async fn attempt_once(&mut self, stage: Stage) -> RequestResult<Option<Attempt>> {
        let session = match self.session() {
            Some(session) => session,
            None => {
                self.reservation = None;
                let (session, reservation) =
                    self.store.sessions.reserve(self.claim.ttl, &self.paths.node_prefix).await?;
                self.reservation = Some(reservation);
                session
            }
        };
        session.ready().await?;
        if self.incompatible_head.is_some() {
            retry_delay().await;
        }
        if self.in_doubt.is_some() {
            self.resolve_in_doubt(&session).await?;
        }
        if stage == Stage::Wait
            && let Some(busy) = self.poll_predecessor(&session).await?
        {
            return Ok(Some(busy));
        }
        let snapshot = match &self.node {
            Some(_) => self.read_queue(&session).await?,
            None => self.enqueue(&session).await?,
        };
        match snapshot {
            Some(snapshot) => self.evaluate(&session, snapshot, stage).await,
            None => Ok(None),
        }
    }

    /// Resolves a create request whose outcome is unknown. Adopts the claim's oldest node that the
    /// current session owns, if there is one, and deletes the claim's other nodes.
    async fn resolve_in_doubt(&mut self, session: &Arc<Session>) -> RequestResult<()> {
        let mut found: Option<Node> = None;
        for name in nodes::list_claim_nodes(session, &self.paths).await? {
            let path = self.paths.path(&name);
            let Some(stat) = nodes::stat(session, &path).await? else { continue };
            let older = found.as_ref().is_none_or(|other| stat.czxid < other.czxid);
            let proof = self.store.quorum_write(session, session.timeout()).await;
            let proof = proof.map_err(|error| classify(&path, error))?;
            if !proof.covers(stat.ephemeral_owner) || !older {
                nodes::delete(session, &path).await?;
                continue;
            }
            if let Some(younger) = found.replace(Node::new(session, name, &stat)) {
                nodes::delete(session, &self.paths.path(&younger.name)).await?;
            }
        }
        self.late_create_possible = found.is_none();
        self.node = found;
        self.in_doubt = None;
        Ok(())
    }

    /// Creates the claim's node and lists the queue in one pipeline. The uncontended fast path
    /// skips the listing.
    async fn enqueue(&mut self, session: &Arc<Session>) -> RequestResult<Option<Snapshot>> {
        let zk = &session.zk;
        let lock = &self.paths.lock;
        self.predecessor = None;
        self.watch = None;
        // A retry cannot use the fast path, because an earlier attempt may have left a node.
        let is_first_create = self.registration.is_none();
        if self.registration.as_ref().is_none_or(|registration| !registration.belongs_to(session)) {
            self.registration = Some(session.register(self.claim.token));
        }
        self.in_doubt = Some(Arc::clone(session));
        let sent = BootInstant::now();
        let acls = &self.store.acls;
        let acl = acls.below(lock);
        let reads = acls.read_for(zk, lock);
        let options = CreateMode::EphemeralSequential.with_acls(Acls::new(&acl));
        let label = encode_label(self.claim.label.as_deref());
        let created = zk.create(&self.paths.node_prefix, label, &options);
        let (created, listed) = if is_first_create && session.uncontended.is_candidate(lock) {
            (created.await, None)
        } else {
            let (created, listed) = pipelined(created, zk.list_children(lock)).await;
            (created, Some(listed))
        };
        let read = reads.finish().await;
        let (stat, sequence) = match created {
            Ok(created) => created,
            Err(ZkError::NoNode) => {
                self.in_doubt = None;
                read?;
                self.lock_czxid = self.store.create_container(&session.zk, lock).await?;
                return Ok(None);
            }
            Err(ZkError::NoAuth) => {
                self.in_doubt = None;
                read?;
                if acls.remove_outdated(zk, lock).await? {
                    return Ok(None);
                }
                return Err(classify_create(lock, ZkError::NoAuth));
            }
            Err(error) => {
                let error = classify_create(lock, error);
                if !error.is_in_doubt() {
                    self.in_doubt = None;
                }
                return Err(error);
            }
        };
        let name = format!("{}{sequence}", &self.paths.node_prefix[lock.len() + 1..]);
        let own = self.node.insert(Node::new(session, name, &stat)).name.clone();
        self.in_doubt = None;
        read?;
        if !acls.correct(zk, &self.paths.path(&own), &acl).await? {
            // The ACL may deny this client its own node, or a rival that has to watch it.
            self.dequeue(session).await?;
            return Ok(None);
        }
        let is_only_node = |sequence| session.uncontended.confirm_only_node(lock, sequence);
        let listed = match listed {
            Some(listed) => listed,
            None if i32::try_from(sequence.into_i64()).is_ok_and(is_only_node) => Ok(vec![own]),
            None => zk.list_children(lock).await,
        };
        let children = listed.map_err(|error| classify(lock, error))?;
        self.snapshot(session, Some(sent), children).await
    }

    /// Reads the queue for a claim that already has a node.
    async fn read_queue(&mut self, session: &Arc<Session>) -> RequestResult<Option<Snapshot>> {
        let lock = &self.paths.lock;
        // A poll rarely finds the lock free, so it only reads.
        if self.watch.as_ref().is_some_and(|watch| !watch.has_fired()) {
            let children = nodes::children(session, lock).await?;
            return self.snapshot(session, None, children).await;
        }
        let max_age = if self.waited { grant_write_age(session) } else { Duration::ZERO };
        let (proof, children) = match self.watch.as_ref().and_then(PredecessorWatch::take_listing) {
            Some(listing) if self.waited && is_listing_recent(session, listing.proof.sent) => {
                (listing.proof, listing.children.clone())
            }
            _ => {
                nodes::list_after(self.store.quorum_write(session, max_age), session, lock).await?
            }
        };
        // A node of a replaced session is about to expire, so the claim queues again.
        self.node.take_if(|node| !proof.covers(node.owner));
        self.snapshot(session, Some(proof.sent), children).await
    }

    /// Builds the queue from `children`, and deletes any duplicate nodes of this claim. Leaves the
    /// queue and fails if a recipe that ignores lockkit's claims uses the lock node.
    async fn snapshot(
        &mut self,
        session: &Arc<Session>,
        sent: Option<BootInstant>,
        children: Vec<String>,
    ) -> RequestResult<Option<Snapshot>> {
        let Some(node) = &self.node else { return Ok(None) };
        if let Some(recipe) = nodes::foreign_recipe(session, &self.paths.lock, &children).await? {
            self.dequeue(session).await?;
            return Err(recipe.error(&self.paths.lock));
        }
        self.idle_semaphore = foreign::has_leases(&children);
        let mut claims = queue::parse_claims(children);
        // Duplicates come from a delayed request, or from an old session that has yet to expire.
        let own = claims.extract_if(.., |n| n.name != node.name && self.paths.owns(&n.name));
        for duplicate in own {
            nodes::delete(session, &self.paths.path(&duplicate.name)).await?;
        }
        Ok(Some((sent, nodes::sort_queue(session, &self.paths.lock, claims).await?)))
    }

    /// Decides from the claim's position in the queue whether the lock is granted or busy.
    async fn evaluate(
        &mut self,
        session: &Arc<Session>,
        (sent, queue): Snapshot,
        stage: Stage,
    ) -> RequestResult<Option<Attempt>> {
        let Some(node) = &mut self.node else { return Ok(None) };
        let (Some(index), Some(head)) = (queue.position(&node.name), queue.head()) else {
            // The node was deleted externally, so the claim queues again.
            self.node = None;
            return Ok(None);
        };
        node.confirmed = node.confirmed.max(sent);
        let other = head.parsed.mode;
        if other.is_compatible(self.claim.mode) {
            self.incompatible_head = None;
        } else {
            let previous = self.incompatible_head.take().filter(|(name, _)| *name == head.name);
            let (name, since) = previous.unwrap_or_else(|| (head.name.clone(), Instant::now()));
            if since.elapsed() < INCOMPATIBLE_GRACE {
                self.incompatible_head = Some((name, since));
                if stage == Stage::Try {
                    // Leave the queue until the retry, so that this node does not make other
                    // `try_acquire` calls fail.
                    self.dequeue(session).await?;
                }
                return Ok(None);
            }
            self.dequeue(session).await?;
            let error = Error::incompatible_modes(&self.claim.key, other, self.claim.mode);
            return Err(RequestError::from_error(&error, Outcome::Rejected));
        }
        let sequence = head.parsed.sequence;
        let head = self.paths.path(&head.name);
        match (queue.predecessor(index), stage) {
            (Predecessor::None, _) => {
                let Some(sent) = sent else {
                    // Only a quorum write can start a lease. Clearing the watch makes the next
                    // `read_queue` use such a write.
                    self.watch = None;
                    return Ok(None);
                };
                let fence = u64::try_from(node.czxid).ok();
                // A semaphore's new lease is not a child of the lock node, so it takes no sequence
                // number, and the fast path would miss it.
                let alone = queue.len() == 1 && !self.idle_semaphore;
                node.uncontended_sequence = alone.then_some(sequence);
                // A claim that joins after this listing sees that this one is no longer waiting.
                if index + 1 < queue.len() {
                    self.announce_permit(session);
                }
                self.finish_waiting();
                Ok(Some(Attempt::Granted { fence, lease: session.lease(sent) }))
            }
            (_, Stage::Try) => {
                // The first node may have belonged to a concurrent `try_acquire` that has since
                // deleted it. If so, check the queue again.
                let Some(holder) = nodes::read_holder(session, &head).await? else {
                    return Ok(None);
                };
                self.dequeue(session).await?;
                Ok(Some(busy(Wake::never(), Some(holder))))
            }
            (predecessor, Stage::First) => {
                // `lockkit-core` retries immediately with `Stage::Wait`, which sets the watch.
                self.predecessor = Some((predecessor, head));
                Ok(Some(busy(Wake::never(), None)))
            }
            (predecessor, Stage::Wait) => self.watch_predecessor(session, predecessor, head).await,
        }
    }
}
