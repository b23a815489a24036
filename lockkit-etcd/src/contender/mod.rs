//! Acquires, renews, releases and resumes one claim.
//!
//! A claim is one etcd key, attached to a shared lease. The keys of a lock form a queue in order of
//! their create revisions.
//!
//! An uncontended acquire is one transaction, and joining the queue is a second. Waiting and
//! renewing write nothing. Consecutive readers hold the lock together, and neither they nor
//! `try_acquire` overtake a waiter.

mod acquire;
mod batch;
mod create;
mod linger;
mod migrate;
mod overdue;
mod resume;
mod txn;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use etcd_client::{Txn, TxnResponse};
use lockkit_core::{
    Attempt, BootInstant, Claim, ClaimOps, Deadline, Error, Lease, Mode, Released, Renewal, Result,
    Resumption, Stage, Token, Watched,
};
use tokio::time::Instant;

use crate::client::{CallError, FromCluster, Response};
use crate::format::{Keys, value};
use crate::notify::WatchHandle;
use crate::session::{Acknowledgement, HeldKey, KeySuffix, LeaseRef, ServerLease};
use crate::shared::Shared;
use acquire::Refusal;
use overdue::LingerCheck;
use txn::{ClaimTxns, QueueView, StoredKey};

pub(crate) struct EtcdContender {
    shared: Arc<Shared>,
    claim: Claim,
    txns: ClaimTxns,
    /// `None` if the claim uses the key of a claim that it resumes.
    suffix: Option<KeySuffix>,
    /// Set if the key name must not be reused: a delete may still arrive, or the key outlives this
    /// claim because it lingers.
    suffix_tainted: bool,
    /// Set if the key may belong to another claim, so that a delete must compare its value.
    hand_off: Option<HandOff>,
    /// Set if the key lingers without a linger record, so that no claim can resume it.
    unresumable: bool,
    /// The dedicated lease of the detached claim that this one is taking over.
    detached_lease: Option<i64>,
    /// The last known state of the claim's key.
    stored: Option<StoredKey>,
    /// Every lease that the key may be attached to.
    lease_refs: Vec<LeaseRef>,
    /// Whether a request with an unknown outcome may have created the key, or may still do so.
    in_doubt: bool,
    /// The lease of a create request in flight. It stays set if the call is cancelled.
    create_in_flight: Option<Arc<ServerLease>>,
    watch: Option<WatchHandle>,
    /// The queue as the first acquire attempt read it, and when. Saves the second attempt a read.
    cached_view: Option<(QueueView, Instant)>,
    /// The result of a `try_acquire` that has yet to delete its key.
    refusal: Option<Refusal>,
    linger_check: LingerCheck,
}

/// Why two claims may use the same key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HandOff {
    /// This claim has resumed another, or has tried to.
    Resumed,
    /// This claim may be lingering, so another can resume it at any time.
    Lingering,
}

/// The result of deleting a claim's key.
struct Deleted {
    existed: bool,
    /// Whether another copy of the request may still take effect.
    in_doubt: bool,
}

/// The response to either form of a claim's delete request.
struct DeleteResponse {
    existed: bool,
    cluster_id: u64,
}

impl FromCluster for DeleteResponse {
    fn cluster_id(&self) -> u64 {
        self.cluster_id
    }
}

impl EtcdContender {
    pub(crate) fn new(shared: Arc<Shared>, claim: Claim, keys: Keys) -> Self {
        let value = value::encode(&claim, SystemTime::now());
        let suffix = shared.suffixes.take(keys.base());
        let txns = ClaimTxns::new(keys, &claim, &suffix.name(), value);
        Self {
            shared,
            claim,
            txns,
            suffix: Some(suffix),
            suffix_tainted: false,
            hand_off: None,
            unresumable: false,
            detached_lease: None,
            stored: None,
            lease_refs: Vec::new(),
            in_doubt: false,
            create_in_flight: None,
            watch: None,
            cached_view: None,
            refusal: None,
            linger_check: LingerCheck::default(),
        }
    }

    async fn txn(&self, txn: Txn, deadline: Deadline) -> Result<Response<TxnResponse>, CallError> {
        let response = self.shared.endpoints.txn(txn, deadline).await?;
        let acknowledgement = Acknowledgement::new(response.sent, response.value.header());
        self.shared.leases.quorum.record(acknowledgement);
        Ok(response)
    }

    /// Reads the claim's key. The read is linearizable, so it involves a majority.
    async fn read_own_key(&self, deadline: Deadline) -> Result<Option<StoredKey>, CallError> {
        let key = &self.txns.own_key[..];
        // Includes the value, because etcd 3.7 omits the lease from keys-only reads.
        let Response { value, sent, .. } = self.shared.endpoints.get(key, None, deadline).await?;
        self.shared.leases.quorum.record(Acknowledgement::new(sent, value.header()));
        Ok(value
            .kvs()
            .first()
            .filter(|kv| value::has_token(kv.value(), self.claim.token))
            .map(|kv| StoredKey { created: kv.create_revision(), lease: kv.lease() }))
    }

    /// Records a create request with an unknown outcome. It may be applied after the clean-up and
    /// leave an orphaned key, so its lease is retired: other claims move to a new lease, and the
    /// old lease is revoked or expires.
    fn mark_in_doubt(&mut self, lease: &ServerLease) {
        self.in_doubt = true;
        lease.retire();
    }

    /// Treats a create request whose future was dropped as having an unknown outcome.
    fn check_cancelled_create(&mut self) {
        if let Some(lease) = self.create_in_flight.take() {
            self.mark_in_doubt(&lease);
        }
    }

    /// The mode of the oldest claim, if it is incompatible with this one.
    fn incompatible_mode(&self, view: &QueueView) -> Option<Mode> {
        let mode = self.txns.keys.mode(view.oldest.as_ref()?.key());
        (!mode.is_compatible(self.claim.mode)).then_some(mode)
    }

    /// The error for a permit claim when another library's key, which counts as exclusive, is
    /// queued behind other permits.
    fn foreign_waiter_error(&self) -> Error {
        Error::incompatible_modes(&self.claim.key, Mode::Exclusive, self.claim.mode)
    }

    /// Records that the key may be attached to this lease.
    fn add_lease_ref(&mut self, lease_ref: LeaseRef) {
        if self.lease(lease_ref.lease().id()).is_none() {
            self.lease_refs.push(lease_ref);
        }
    }

    /// Records that the key cannot be attached to this lease.
    fn drop_lease_ref(&mut self, lease: i64) {
        self.lease_refs.retain(|lease_ref| lease_ref.lease().id() != lease);
    }

    fn lease(&self, id: i64) -> Option<&Arc<ServerLease>> {
        self.lease_refs.iter().map(LeaseRef::lease).find(|lease| lease.id() == id)
    }

    /// Records that the key does not exist. A delayed request can create it only on a retired
    /// lease.
    fn forget_key(&mut self) {
        self.stored = None;
        self.watch = None;
        self.cached_view = None;
        if !self.in_doubt {
            self.lease_refs.clear();
        }
    }

    /// The claim's key and the TTL of its lease, unless the key has to move or may have moved.
    fn batchable_key(&self) -> Option<(HeldKey, Duration)> {
        if self.lease_refs.len() != 1 || self.hand_off == Some(HandOff::Lingering) {
            return None;
        }

        let stored = self.stored?;
        let lease = Arc::clone(self.lease(stored.lease).filter(|lease| !lease.is_retired())?);
        let key = self.txns.own_key.clone();
        let ttl = lease.ttl();
        Some((HeldKey { key, created: stored.created, lease }, ttl))
    }

    /// Extends the lease and concurrently verifies that the key still exists.
    async fn renew_individually(&mut self, deadline: Deadline) -> Result<Renewal> {
        let Some(stored) = self.stored else { return Ok(Renewal::Gone) };
        let since = BootInstant::now();
        let lease = self.lease(stored.lease).map(Arc::clone);
        let extend = async {
            if let Some(lease) = lease.filter(|lease| lease.is_extendable()) {
                // The second `extend` below reports any failure.
                let _ = lease.extend(since, deadline).await;
            }
        };
        let (current, (), ()) =
            tokio::join!(self.read_own_key(deadline), extend, self.prepare_move(since, deadline));
        let Some(current) = current?.filter(|key| key.created == stored.created) else {
            self.forget_key();
            return Ok(Renewal::Gone);
        };
        let Some(lease) = self.ensure_lease(current, since, deadline).await? else {
            return Ok(Renewal::Gone);
        };
        lease.extend(since, deadline).await?;
        Ok(Renewal::Extended(lease.validity()))
    }

    async fn delete_key(&mut self, deadline: Deadline) -> Result<Released> {
        // Set before the request, in case this future is dropped.
        let was_tainted = std::mem::replace(&mut self.suffix_tainted, true);
        let deleted = match self.delete(deadline).await {
            Ok(Deleted { existed, in_doubt }) => {
                self.suffix_tainted = was_tainted || in_doubt;
                existed
            }
            Err(error) => {
                self.suffix_tainted = was_tainted || error.in_doubt;
                return Err(error.into());
            }
        };
        if !deleted {
            Box::pin(self.check_lease_of_missing_key(deadline)).await;
        }

        self.forget_key();
        self.lease_refs.clear();
        Ok(if deleted { Released::Freed } else { Released::NotFound })
    }

    /// Requests a keep-alive, which reports the end of the lease if that has removed the key. This only
    /// names the cause of a loss, so it must not make the release time out.
    async fn check_lease_of_missing_key(&self, deadline: Deadline) {
        let lease = self.stored.and_then(|stored| self.lease(stored.lease));
        if let Some(lease) = lease.filter(|lease| lease.is_extendable()) {
            let limit = deadline.remaining().min(deadline.op_timeout()) / 4;
            let _ = tokio::time::timeout(limit, lease.extend(BootInstant::now(), deadline)).await;
        }
    }

    async fn send_delete(&self, deadline: Deadline) -> Result<Response<DeleteResponse>, CallError> {
        let key = &self.txns.own_key[..];
        let txns = &self.txns;
        let must_compare = self.hand_off.is_some();
        let delete = |etcd: Arc<etcd_client::Client>| async move {
            let mut kv = etcd.kv_client();
            if must_compare {
                // Boxed, because this rarely used future would enlarge that of every release.
                let response = Box::pin(kv.txn(txns.delete_if_own())).await?;
                Ok(DeleteResponse {
                    existed: response.succeeded(),
                    cluster_id: response.cluster_id(),
                })
            } else {
                let response = kv.delete(key, None).await?;
                Ok(DeleteResponse {
                    existed: response.deleted() > 0,
                    cluster_id: response.cluster_id(),
                })
            }
        };
        self.shared.endpoints.call(deadline, delete).await
    }
}

impl ClaimOps for EtcdContender {
    fn claim(&self) -> &Claim {
        &self.claim
    }

    async fn attempt(&mut self, stage: Stage, deadline: Deadline) -> Result<Attempt> {
        self.check_cancelled_create();
        self.shared.deployment.admit()?;
        match stage {
            Stage::Try => self.try_acquire(deadline).await,
            Stage::First | Stage::Wait => self.acquire_or_wait(stage, deadline).await,
        }
    }

    async fn renew(&mut self, deadline: Deadline) -> Result<Renewal> {
        self.check_cancelled_create();
        let Some((key, ttl)) = self.batchable_key() else {
            // Boxed, because all claims of a lease allocate this future at the same time.
            return Box::pin(self.renew_individually(deadline)).await;
        };
        let shared = Arc::clone(&self.shared);
        let renewals = &shared.leases.renewals;
        renewals.renew_by(key, ttl, deadline, || self.renew_individually(deadline)).await
    }

    async fn release(&mut self, deadline: Deadline) -> Result<Released> {
        self.check_cancelled_create();
        if self.hand_off == Some(HandOff::Lingering) {
            return Box::pin(self.end_lingering(deadline)).await;
        }
        if self.stored.is_none() && self.lease_refs.is_empty() && !self.in_doubt {
            // The key was never created, or is known to be deleted.
            return Ok(Released::NotFound);
        }
        self.delete_key(deadline).await
    }

    fn can_withdraw(&self) -> bool {
        true
    }

    async fn withdraw(&mut self, deadline: Deadline) -> Result<()> {
        self.release(deadline).await?;
        // A delayed delete names the old key. Its suffix is not reused if there can be one.
        *self = Self::new(Arc::clone(&self.shared), self.claim.clone(), self.txns.keys.clone());
        Ok(())
    }

    fn follow(&mut self) -> Option<(u64, Lease)> {
        self.follow_predecessor()
    }

    async fn linger(&mut self, rest: Duration, deadline: Deadline) -> Result<Option<Released>> {
        self.check_cancelled_create();
        self.linger_for(rest, deadline).await.map(Some)
    }

    fn stored_tokens(&self) -> Vec<Token> {
        if self.unresumable { vec![Token::UNRESUMABLE] } else { Vec::new() }
    }

    async fn watch(&mut self, deadline: Deadline) -> Result<Watched> {
        self.watch_holder(deadline).await
    }

    async fn resume(&mut self, from: &[Token], deadline: Deadline) -> Result<Resumption> {
        self.check_cancelled_create();
        let Some(from) = from.first() else { return Ok(Resumption::Gone) };
        self.resume_from(*from, deadline).await
    }
}

impl Drop for EtcdContender {
    fn drop(&mut self) {
        self.check_cancelled_create();
        // The key may still exist, and renewals of other claims must not keep it alive.
        for lease_ref in &self.lease_refs {
            lease_ref.lease().abandon();
        }
        let clean = self.stored.is_none() && self.lease_refs.is_empty();
        if let Some(suffix) = self.suffix.take()
            && clean
            && !self.in_doubt
            && !self.suffix_tainted
        {
            suffix.recycle();
        }
    }
}
