//! Creates the key of a claim, and tracks create requests with an unknown outcome.

use std::sync::Arc;

use etcd_client::{KeyValue, Txn, TxnResponse};
use lockkit_core::{Deadline, Mode, Result, Stage};

use super::EtcdContender;
use super::txn::{CreateOptions, QueueView};
use crate::client::{CallError, Response};
use crate::session::ServerLease;

impl EtcdContender {
    /// Tries to create the key. Returns `None` if the caller must retry, because the lease no
    /// longer exists or a duplicate request may have created the key.
    pub(super) async fn create_key(
        &mut self,
        stage: Stage,
        deadline: Deadline,
    ) -> Result<Option<QueueView>> {
        let lease = self.join_lease(deadline).await?;
        let response = match (stage, self.claim.mode) {
            (Stage::Try, Mode::Permit { limit }) => {
                match self.try_create_permit(limit.get(), &lease, deadline).await? {
                    Ok(view) => return Ok(Some(view)),
                    Err(error) => Err(error),
                }
            }
            (Stage::Try | Stage::First, _) => {
                // The first attempt of a waiting acquire need not read the holder: if the lock is
                // busy, `enqueue` runs next and returns the holder.
                let read_holder = stage == Stage::Try;
                let options = CreateOptions {
                    read_holder,
                    check_own_key: self.in_doubt,
                    unchanged_since: None,
                };
                let txn = self.txns.create_if_free(lease.id(), options);
                self.send_create(txn, &lease, deadline).await
            }
            _ => self.send_create(self.txns.enqueue(lease.id()), &lease, deadline).await,
        };
        match response {
            Ok(response) => {
                let view = self.txns.parse_create(&response.value, lease.id())?;
                // If the request was sent twice, the other copy may be what made the lock busy.
                let is_own = |first: &KeyValue| first.key() == &self.txns.own_key[..];
                let held_by_other = view.oldest.as_ref().is_some_and(|first| !is_own(first));
                let maybe_duplicate = response.in_doubt && view.own.is_none() && !held_by_other;
                Ok((!maybe_duplicate).then_some(view))
            }
            Err(error) => self.on_create_error(error, &lease),
        }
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
    /// is unchanged. After two conflicts it joins the queue instead, and the caller deletes the key
    /// if the claim is blocked. The inner `Result` holds the error of a failed create request.
    async fn try_create_permit(
        &mut self,
        limit: u32,
        lease: &Arc<ServerLease>,
        deadline: Deadline,
    ) -> Result<Result<QueueView, CallError>> {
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
            if view.own.is_some()
                || incompatible
                || count.is_none_or(|count| count >= i64::from(limit))
            {
                return Ok(Ok(view));
            }
            let options = CreateOptions {
                read_holder: true,
                check_own_key: true,
                unchanged_since: Some(view.revision),
            };
            let txn = match conflicts {
                0 | 1 => self.txns.create_if_free(lease.id(), options),
                _ => self.txns.enqueue(lease.id()),
            };
            conflicts += 1;
            let response = match self.send_create(txn, lease, deadline).await {
                Ok(response) => response,
                Err(error) => return Ok(Err(error)),
            };
            let view = self.txns.parse_create(&response.value, lease.id())?;
            if view.own.is_some() {
                return Ok(Ok(view));
            }
        }
    }

    pub(super) fn on_create_error(
        &mut self,
        error: CallError,
        lease: &Arc<ServerLease>,
    ) -> Result<Option<QueueView>> {
        if error.is_lease_not_found() {
            lease.mark_lost();
        }
        if !error.in_doubt && !error.is_out_of_space() {
            self.drop_lease_ref(lease.id());
        }
        if error.is_lease_not_found() && !error.in_doubt {
            return Ok(None);
        }
        Err(error.into())
    }

    /// Sends a transaction that may create the key on `lease`.
    pub(super) async fn send_create(
        &mut self,
        txn: Txn,
        lease: &Arc<ServerLease>,
        deadline: Deadline,
    ) -> Result<Response<TxnResponse>, CallError> {
        self.create_in_flight = Some(Arc::clone(lease));
        let response = self.txn(txn, deadline).await;
        self.create_in_flight = None;
        let in_doubt = match &response {
            Ok(response) => response.in_doubt,
            Err(error) => error.in_doubt,
        };
        if in_doubt {
            self.mark_in_doubt(lease);
        }
        // After an out-of-space error the key may exist, but it cannot appear later, so the lease
        // need not be retired.
        self.in_doubt |= response.as_ref().is_err_and(CallError::is_out_of_space);
        response
    }
}
