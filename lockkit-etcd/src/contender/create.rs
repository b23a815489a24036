//! Creates the key of a claim, and tracks create requests with an unknown outcome.

use std::sync::Arc;

use etcd_client::{KeyValue, Txn, TxnResponse};
use lockkit_core::{Deadline, Mode, Result, Stage};

use super::EtcdContender;
use super::txn::{CreateOptions, QueueView};
use crate::client::{CallError, Response};
use crate::error::Code;
use crate::session::ServerLease;

/// After this many conflicts, the `try_acquire` of a permit joins the queue.
const MAX_PERMIT_CONFLICTS: u32 = 2;

/// The result of trying to create the claim's key.
#[expect(clippy::large_enum_variant, reason = "`Retry` is rare, so a box would only add a cost")]
pub(super) enum Creation {
    /// The view shows whether the key exists.
    Observed(QueueView),
    /// The lease no longer exists, or another copy of the request may have created the key.
    Retry,
}

/// The result of a transaction that may write the claim's key.
pub(super) enum CreateReply {
    /// etcd ran one of the transaction's branches.
    Executed(Response<TxnResponse>),
    /// Nothing was written, and the caller can retry with a new lease.
    LeaseLost,
}

/// What a failed transaction implies for the claim's key.
enum Failure {
    /// A copy of the request may have written the key, or may still do so.
    InDoubt,
    /// The key may have been written, but cannot appear later, so the lease need not be retired.
    OutOfSpace,
    /// No copy has an effect, because the lease no longer exists.
    LeaseLost,
    /// No copy has an effect, for any other reason.
    NotApplied,
}

impl Failure {
    fn of(call: &CallError) -> Self {
        match call.error.code {
            // The code describes only the last copy.
            _ if call.in_doubt => Self::InDoubt,
            Some(Code::OutOfSpace) => Self::OutOfSpace,
            Some(Code::LeaseNotFound) => Self::LeaseLost,
            _ => Self::NotApplied,
        }
    }
}

impl EtcdContender {
    pub(super) async fn create_key(
        &mut self,
        stage: Stage,
        deadline: Deadline,
    ) -> Result<Creation> {
        let lease = self.join_lease(deadline).await?;
        let txn = match (stage, self.claim.mode) {
            (Stage::Try, Mode::Permit { limit }) => {
                return self.try_create_permit(limit.get(), &lease, deadline).await;
            }
            (Stage::Try | Stage::First, _) => {
                let options = CreateOptions {
                    // The first attempt of a waiting acquire need not read the holder: if the lock is
                    // busy, `enqueue` runs next and returns the holder.
                    read_holder: stage == Stage::Try,
                    check_own_key: self.in_doubt,
                    unchanged_since: None,
                };
                self.txns.create_if_free(lease.id(), options)
            }
            (Stage::Wait, _) => self.txns.enqueue(lease.id()),
        };

        let CreateReply::Executed(response) = self.send_create(txn, &lease, deadline).await? else {
            return Ok(Creation::Retry);
        };
        let view = self.txns.parse_create(&response.value, lease.id())?;

        // If the request was sent twice, the other copy may be what made the lock busy.
        let is_own = |first: &KeyValue| first.key() == &self.txns.own_key[..];
        let held_by_other = view.oldest.as_ref().is_some_and(|first| !is_own(first));
        if response.in_doubt && view.own.is_none() && !held_by_other {
            return Ok(Creation::Retry);
        }
        Ok(Creation::Observed(view))
    }

    /// Returns the lease for a new key. It is recorded before the request is sent, because the key may
    /// be created even if the response is lost.
    pub(super) async fn join_lease(&mut self, deadline: Deadline) -> Result<Arc<ServerLease>> {
        let lease_ref = self.shared.leases.join(self.claim.ttl, deadline).await?;
        let lease = Arc::clone(lease_ref.lease());
        lease.request_refresh();
        self.add_lease_ref(lease_ref);
        Ok(lease)
    }

    /// Implements `try_acquire` for a permit: counts the claims, then creates the key if the queue
    /// is unchanged. After repeated conflicts it joins the queue instead, and the caller deletes the
    /// key if the claim is blocked.
    async fn try_create_permit(
        &mut self,
        limit: u32,
        lease: &Arc<ServerLease>,
        deadline: Deadline,
    ) -> Result<Creation> {
        let mut conflicts = 0;
        loop {
            let counted = match self.txn(self.txns.count(), deadline).await {
                Ok(counted) => counted,
                Err(error) => {
                    // Counting is read-only, so it cannot have created the key.
                    self.drop_lease_ref(lease.id());
                    return Err(error.into());
                }
            };
            let (view, count) = self.txns.parse_count(&counted.value)?;

            let incompatible = self.incompatible_mode(&view).is_some();
            if count.is_none() && !incompatible {
                self.drop_lease_ref(lease.id());
                return Err(self.foreign_waiter_error());
            }
            let has_free_permit = count.is_some_and(|count| count < i64::from(limit));
            if view.own.is_some() || incompatible || !has_free_permit {
                return Ok(Creation::Observed(view));
            }

            let options = CreateOptions {
                read_holder: true,
                check_own_key: true,
                unchanged_since: Some(view.revision),
            };
            let txn = match conflicts {
                ..MAX_PERMIT_CONFLICTS => self.txns.create_if_free(lease.id(), options),
                _ => self.txns.enqueue(lease.id()),
            };
            let response = match self.send_create(txn, lease, deadline).await? {
                CreateReply::Executed(response) => response,
                CreateReply::LeaseLost => return Ok(Creation::Retry),
            };

            let view = self.txns.parse_create(&response.value, lease.id())?;
            if view.own.is_some() {
                return Ok(Creation::Observed(view));
            }
            conflicts += 1;
        }
    }

    /// Sends a transaction that may create the key on `lease`, and records what it may leave behind.
    pub(super) async fn send_create(
        &mut self,
        txn: Txn,
        lease: &Arc<ServerLease>,
        deadline: Deadline,
    ) -> Result<CreateReply> {
        self.create_in_flight = Some(Arc::clone(lease));
        let result = self.txn(txn, deadline).await;
        self.create_in_flight = None;

        let response = match result {
            Ok(response) => response,
            Err(error) => return self.on_create_error(error, lease),
        };
        if response.in_doubt {
            self.mark_in_doubt(lease);
        }
        Ok(CreateReply::Executed(response))
    }

    fn on_create_error(&mut self, error: CallError, lease: &ServerLease) -> Result<CreateReply> {
        match Failure::of(&error) {
            Failure::InDoubt => {
                self.mark_in_doubt(lease);
                if error.is_lease_not_found() {
                    lease.mark_lost();
                }
            }
            Failure::OutOfSpace => self.in_doubt = true,
            Failure::LeaseLost => {
                lease.mark_lost();
                self.drop_lease_ref(lease.id());
                return Ok(CreateReply::LeaseLost);
            }
            Failure::NotApplied => self.drop_lease_ref(lease.id()),
        }
        Err(error.into())
    }
}
