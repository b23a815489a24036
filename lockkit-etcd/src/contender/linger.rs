//! Leaves a claim to expire, for `min_hold` or a detach.

use std::time::{Duration, SystemTime};

use etcd_client::{Compare, CompareOp, Txn, TxnOp};
use lockkit_core::{Deadline, Error, Released, Result};

use super::{EtcdContender, HandOff};
use crate::format::LingerRecord;

impl EtcdContender {
    /// Moves the key to a dedicated lease that is never extended, and writes its linger record.
    ///
    /// Late copies of its requests need no clean-up. A copy of the grant leaves an empty lease, which
    /// expires. A copy of the move has no effect once the key is moved, resumed or deleted.
    pub(super) async fn linger_for(
        &mut self,
        rest: Duration,
        deadline: Deadline,
    ) -> Result<Released> {
        let Some(mut stored) = self.stored else { return Ok(Released::NotFound) };
        let end = SystemTime::now().checked_add(rest);
        let (lease, term) = self.shared.leases.grant_dedicated(rest, deadline).await?;
        let mut record = end.map(|end| LingerRecord { term, end });
        // Set before the request, which may take effect even if it fails. The name stays occupied
        // until the lease expires, or for as long as another claim resumes this one.
        self.suffix_tainted = true;
        self.hand_off = Some(HandOff::Lingering);
        let moved = loop {
            let txn = self.txns.move_to_lease(stored, lease, record);
            let response = match self.txn(txn, deadline).await.map_err(Error::from) {
                // `min_hold` also works for a role that covers only the lock's own range.
                Err(Error::Permission(_)) if record.take().is_some() => continue,
                response => response?,
            };
            match self.txns.parse_move(&response.value, stored, lease)? {
                // A delayed earlier move was applied first.
                Some(current) if current.lease != lease => {
                    stored = current;
                    self.stored = Some(current);
                }
                moved => break moved.is_some(),
            }
        };
        if !moved {
            self.check_lease_of_missing_key(deadline).await;
        }

        self.unresumable = moved && record.is_none();
        self.stored = None;
        self.lease_refs.clear();
        Ok(if moved { Released::Freed } else { Released::NotFound })
    }

    /// Deletes a claim that may be lingering, unless it has been resumed.
    pub(super) async fn end_lingering(&mut self, deadline: Deadline) -> Result<Released> {
        let released = self.delete_key(deadline).await?;
        let key = &self.txns.own_key[..];
        // A claim that has resumed this one may have a record of its own.
        let txn = Txn::new()
            .when([Compare::version(key, CompareOp::Equal, 0)])
            .and_then([TxnOp::delete(self.txns.keys.linger_record(key), None)]);
        // After a failure, the record expires with its lease.
        let _ = self.txn(txn, deadline).await;
        Ok(released)
    }
}
