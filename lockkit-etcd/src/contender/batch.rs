//! Sends a claim's create or delete as part of a [batch](crate::batch).

use std::sync::Arc;

use etcd_client::TxnOp;
use lockkit_core::support::{BatchKind, Batched, Batcher, Pending};
use lockkit_core::{Deadline, Mode, Result};

use super::txn::{CreateOptions, Position, QueueView, StoredKey};
use super::{Deleted, EtcdContender};
use crate::batch::{Applied, ExclusiveBatch, Member};
use crate::client::{CallError, Response};

impl EtcdContender {
    /// Counts a request as pending, if a batch could serve it.
    pub(super) fn begin_batchable(&self) -> Option<Pending<ExclusiveBatch>> {
        let is_plain =
            self.claim.mode == Mode::Exclusive && self.hand_off.is_none() && !self.in_doubt;
        if is_plain { self.shared.batcher.clone().map(Batcher::begin) } else { None }
    }

    /// Creates the key if the lock is free. Returns `None` if the attempt must be sent individually.
    pub(super) async fn create_in_batch(
        &mut self,
        pending: &Pending<ExclusiveBatch>,
        deadline: Deadline,
    ) -> Result<Option<QueueView>> {
        let lease = self.join_lease(deadline).await?;
        let operation = TxnOp::txn(self.txns.create_if_free(lease.id(), CreateOptions::default()));
        let create = Member { operation, put: Some(self.txns.put(lease.id())) };
        self.create_in_flight = Some(Arc::clone(&lease));
        let kind = BatchKind::Acquire(self.claim.ttl);
        let result = pending.submit(kind, &self.claim.key, create, deadline).await;
        self.create_in_flight = None;
        match result {
            Batched::Confirmed(Applied { revision, term, in_doubt }) => {
                if in_doubt {
                    self.mark_in_doubt(&lease);
                }
                let own = Some(StoredKey { created: revision, lease: lease.id() });
                let position = Position::Unblocked;
                Ok(Some(QueueView {
                    revision,
                    term,
                    last_move: None,
                    own,
                    position,
                    predecessor: None,
                    oldest: None,
                }))
            }
            Batched::Unsettled => {
                self.drop_lease_ref(lease.id());
                Ok(None)
            }
            Batched::Unknown(error) => {
                self.mark_in_doubt(&lease);
                Err(error.into())
            }
        }
    }

    /// Deletes the key, in a batch if many requests are pending.
    pub(super) async fn delete(&self, deadline: Deadline) -> Result<Deleted, CallError> {
        let pending = self.begin_batchable();
        if let Some(pending) = pending.as_ref().filter(|pending| pending.should_batch()) {
            let delete =
                Member { operation: TxnOp::delete(&self.txns.own_key[..], None), put: None };
            match pending.submit(BatchKind::Release, &self.claim.key, delete, deadline).await {
                Batched::Confirmed(Applied { in_doubt, .. }) => {
                    return Ok(Deleted { existed: true, in_doubt });
                }
                Batched::Unsettled => {}
                Batched::Unknown(error) => return Err(CallError { error, in_doubt: true }),
            }
        }
        let Response { value, in_doubt, .. } = self.send_delete(deadline).await?;
        // If the request was sent twice, the other copy may have deleted the key.
        Ok(Deleted { existed: value.existed || in_doubt, in_doubt })
    }
}
