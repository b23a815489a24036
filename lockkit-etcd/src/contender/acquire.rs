//! The two kinds of acquire attempt: one that waits in the queue, and one that does not.

use std::time::Duration;

use etcd_client::{KeyValue, ResponseHeader, TxnOpResponse};
use lockkit_core::{
    Attempt, BootInstant, Deadline, Error, Holder, Lease, Mode, Result, Stage, Wake, Watched,
};
use tokio::time::Instant;

use super::EtcdContender;
use super::create::Creation;
use super::txn::{Position, QueueView, StoredKey};
use crate::format;
use crate::notify::{WatchHandle, WatchTarget};

/// A view of the queue younger than this is reused without another read. The waiter's watch covers
/// any changes since the view's revision.
const MAX_CACHED_VIEW_AGE: Duration = Duration::from_millis(100);

/// Why a `try_acquire` fails.
#[derive(Debug, Clone)]
pub(super) enum Refusal {
    Busy(Option<Holder>),
    Incompatible(Mode),
}

impl EtcdContender {
    /// Attempts to acquire, and stays in the queue if the lock is busy.
    pub(super) async fn acquire_or_wait(
        &mut self,
        stage: Stage,
        deadline: Deadline,
    ) -> Result<Attempt> {
        loop {
            // Subscribe before reading, so that no notification is missed.
            let subscription = self.watch.as_ref().map(WatchHandle::subscribe);
            let view = match (self.stored, self.cached_view.take()) {
                (Some(_), Some((view, at))) if at.elapsed() < MAX_CACHED_VIEW_AGE => view,
                (Some(stored), _) => self.read_queue(stored, deadline).await?,
                (None, _) => match self.join_queue(stage, deadline).await? {
                    Creation::Observed(view)
                        if view.own.is_none() && self.incompatible_mode(&view).is_none() =>
                    {
                        // The incompatible claim is further back in the queue.
                        self.forget_key();
                        if let Mode::Permit { .. } = self.claim.mode {
                            return Err(self.foreign_waiter_error());
                        }
                        return Ok(busy(Wake::never(), self.holder(view.oldest.as_ref())));
                    }
                    Creation::Observed(view) => view,
                    Creation::Retry => continue,
                },
            };
            if view.own.is_none() || matches!(view.position, Position::Blocked(_)) {
                self.stored = view.own;
                if self.delete_overdue_in(&view, deadline).await? {
                    continue;
                }
            }
            if view.own.is_none()
                && let Some(other) = self.incompatible_mode(&view)
            {
                self.forget_key();
                return Err(Error::incompatible_modes(&self.claim.key, other, self.claim.mode));
            }
            if stage == Stage::First && matches!(view.position, Position::Blocked(_)) {
                // `lockkit-core` retries immediately with `Stage::Wait`, which creates the watch.
                let holder = self.holder(view.oldest.as_ref());
                self.cached_view = Some((view, Instant::now()));
                return Ok(busy(Wake::never(), holder));
            }
            if let Some(attempt) = self.finish_attempt(view, subscription, deadline).await? {
                return Ok(attempt);
            }
        }
    }

    async fn read_queue(&self, stored: StoredKey, deadline: Deadline) -> Result<QueueView> {
        let response = self.txn(self.txns.read_queue(stored.created), deadline).await?;
        Ok(self.txns.parse_read(&response.value, stored.created)?)
    }

    /// Joins the queue. Except for permits, the first acquire attempt starts with a smaller
    /// transaction that succeeds only if the lock is free.
    async fn join_queue(&mut self, stage: Stage, deadline: Deadline) -> Result<Creation> {
        let try_fast_path =
            stage == Stage::First && !matches!(self.claim.mode, Mode::Permit { .. });
        if try_fast_path {
            let pending = self.begin_batchable();
            if let Some(pending) = pending.as_ref().filter(|pending| pending.should_batch())
                && let Some(view) = self.create_in_batch(pending, deadline).await?
            {
                return Ok(Creation::Observed(view));
            }
            match self.create_key(Stage::First, deadline).await? {
                Creation::Observed(view)
                    if view.own.is_some() || self.incompatible_mode(&view).is_some() =>
                {
                    return Ok(Creation::Observed(view));
                }
                Creation::Observed(_) => self.forget_key(),
                Creation::Retry => return Ok(Creation::Retry),
            }
        }
        self.create_key(Stage::Wait, deadline).await
    }

    /// Attempts to acquire, and leaves no key behind if the lock is busy.
    pub(super) async fn try_acquire(&mut self, deadline: Deadline) -> Result<Attempt> {
        // If an earlier attempt failed to delete the key, only repeat the delete. That request may
        // still arrive, so it would be unsafe to grant the lock even if it is free by now.
        let refusal = match self.refusal.take() {
            Some(refusal) => refusal,
            None => match self.grant_or_refuse(deadline).await? {
                Ok(granted) => return Ok(granted),
                Err(refusal) => refusal,
            },
        };
        // Without a key, this allows the retired lease to be revoked, after which a delayed create
        // fails.
        if self.stored.is_some() || self.in_doubt {
            self.refusal = Some(refusal.clone());
            self.delete_key(deadline).await?;
            self.refusal = None;
        }
        self.forget_key();
        match refusal {
            Refusal::Busy(holder) => Ok(busy(Wake::never(), holder)),
            Refusal::Incompatible(other) => {
                Err(Error::incompatible_modes(&self.claim.key, other, self.claim.mode))
            }
        }
    }

    /// Decides a `try_acquire`. After a refusal, the claim's key may still exist.
    async fn grant_or_refuse(&mut self, deadline: Deadline) -> Result<Result<Attempt, Refusal>> {
        loop {
            let view = match self.stored {
                Some(stored) => self.read_queue(stored, deadline).await?,
                None => match self.create_key(Stage::Try, deadline).await? {
                    Creation::Observed(view) => view,
                    Creation::Retry => continue,
                },
            };
            self.stored = view.own;
            let deleted_overdue = match (&view.position, view.own, self.claim.mode) {
                (Position::Unblocked, ..) => false,
                // Counting the permits reads only the oldest one.
                (_, None, Mode::Permit { .. }) => {
                    Box::pin(self.delete_overdue(&view, deadline)).await?
                }
                _ => self.delete_overdue_in(&view, deadline).await?,
            };
            if deleted_overdue {
                continue;
            }
            let holder = || self.holder(view.oldest.as_ref());
            if view.own.is_none() {
                match (self.incompatible_mode(&view), holder()) {
                    (Some(other), _) => return Ok(Err(Refusal::Incompatible(other))),
                    (None, Some(holder)) => return Ok(Err(Refusal::Busy(Some(holder)))),
                    // The lock became free between two requests.
                    (None, None) => self.forget_key(),
                }
                continue;
            }
            match view.position {
                Position::Unblocked => {
                    if let Some(attempt) = self.finish_attempt(view, None, deadline).await? {
                        return Ok(Ok(attempt));
                    }
                }
                // The key was queued by a request with an unknown outcome, or by
                // `try_create_permit` after repeated conflicts.
                Position::Blocked(_) => return Ok(Err(Refusal::Busy(holder()))),
                Position::Unknown => {}
            }
        }
    }

    /// Converts `view` into the result of an attempt, or returns `None` if the attempt must be
    /// repeated. `subscription` must predate the request that produced `view`.
    async fn finish_attempt(
        &mut self,
        view: QueueView,
        subscription: Option<Wake>,
        deadline: Deadline,
    ) -> Result<Option<Attempt>> {
        let Some(stored) = view.own else {
            self.forget_key();
            return Ok(None);
        };
        let Some(lease) = self.ensure_lease(stored, BootInstant::now(), deadline).await? else {
            return Ok(None);
        };
        match view.position {
            Position::Unblocked => {
                self.stop_watching();
                // The grant is valid even with less than a full TTL left, so wait only briefly for
                // a keep-alive, which may be stalled.
                lease.wait_until_fresh(deadline.at_most(deadline.remaining() / 4)).await;
                if lease.has_ended() {
                    self.forget_key();
                    return Ok(None);
                }
                let fence = u64::try_from(stored.created).ok();
                Ok(Some(Attempt::Granted { fence, lease: lease.validity() }))
            }
            Position::Blocked(target) => {
                lease.keep_alive_until(
                    BootInstant::now() + lease.ttl() + self.shared.max_poll_gap(),
                );
                let predecessor = view.predecessor.and_then(|created| u64::try_from(created).ok());
                let wake = self.wake_for(target, view.revision, subscription).behind(predecessor);
                Ok(Some(busy(wake, self.holder(view.oldest.as_ref()))))
            }
            Position::Unknown => Ok(None),
        }
    }

    /// Takes the lock from the key directly before this claim's, if the lease needs no keep-alive first.
    pub(super) fn follow_predecessor(&mut self) -> Option<(u64, Lease)> {
        self.shared.deployment.admit().ok()?;
        let stored = self.stored?;
        let lease = self.lease(stored.lease)?;
        if lease.has_ended() || lease.is_retired() || !lease.is_fresh(BootInstant::now()) {
            return None;
        }
        let followed = (u64::try_from(stored.created).ok()?, lease.validity());
        self.stop_watching();
        Some(followed)
    }

    fn stop_watching(&mut self) {
        if let Some(watch) = self.watch.take() {
            self.shared.notifier.recycle(watch);
        }
    }

    /// Reads the oldest key of the queue and watches for its deletion, without joining the queue.
    pub(super) async fn watch_holder(&mut self, deadline: Deadline) -> Result<Watched> {
        let subscription = self.watch.as_ref().map(WatchHandle::subscribe);
        let response = self.txn(self.txns.read_oldest(), deadline).await?.value;
        let revision = response.header().map_or(0, ResponseHeader::revision);
        let oldest = match response.op_responses().pop() {
            Some(TxnOpResponse::Get(mut get)) => get.take_kvs().pop(),
            _ => None,
        };
        let Some(oldest) = oldest else { return Ok(Watched::Free) };
        let wake = self.wake_for(WatchTarget::Key(oldest.key().to_vec()), revision, subscription);
        Ok(Watched::of(self.holder(Some(&oldest)), wake))
    }

    /// Returns the receiver for a deletion of `target` after `revision`. `subscription` is that of the
    /// current watch, and must predate the read of that revision.
    fn wake_for(&mut self, target: WatchTarget, revision: i64, subscription: Option<Wake>) -> Wake {
        let same_target = self.watch.as_ref().is_some_and(|watch| watch.is_for(&target));
        let wake = match subscription {
            Some(wake) if same_target => wake,
            _ => self.start_watch(target, revision + 1),
        };
        wake.reliable_if(self.watch.as_ref().is_some_and(WatchHandle::is_live))
    }

    /// Watches `target` from revision `from`, and returns the receiver of its notifications.
    fn start_watch(&mut self, target: WatchTarget, from: i64) -> Wake {
        // After a failed watch, wait for the next poll. A server that rejects every watch would
        // otherwise cause a busy loop.
        let refused = self.watch.as_ref().is_some_and(WatchHandle::is_broken);
        let (watch, wake) = self.shared.notifier.watch(target, from);
        self.watch = Some(watch);
        if refused { Wake::never() } else { wake }
    }

    fn holder(&self, oldest: Option<&KeyValue>) -> Option<Holder> {
        oldest.map(|oldest| format::holder(&self.txns.keys, oldest))
    }
}

/// The result for a busy lock. `wake` notifies the waiter when to retry. The time until the lock
/// expires (`free_in`) is not reported.
fn busy(wake: Wake, holder: Option<Holder>) -> Attempt {
    Attempt::Busy { wake, holder, free_in: None }
}
