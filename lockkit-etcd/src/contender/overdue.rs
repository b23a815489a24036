//! Deletes lingering claims that an election has kept beyond their end.
//!
//! A new leader, including a restarted server, resets every lease to its full TTL. That could
//! nearly double a `min_hold`, so a blocked claim deletes the claims whose end has passed. It does
//! so only after an election: otherwise the lease expires on time, and clock skew has no effect.

use std::time::SystemTime;

use etcd_client::{Compare, CompareOp, GetOptions, KeyValue, Txn, TxnOp};
use lockkit_core::{Deadline, Error, Result};

use super::EtcdContender;
use super::txn::QueueView;
use crate::format::{Keys, LingerRecord};

/// Only this many of a lock's linger records are read. Other claims expire with their leases.
const MAX_RECORDS: i64 = 1000;

/// Each claim takes two of etcd's default limit of 128 operations per transaction.
const CLAIMS_PER_TXN: usize = 50;

/// The result of reading a lock's linger records. It saves a waiter from reading them at each poll.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LingerCheck {
    revision: i64,
    term: u64,
    /// The earliest end of a claim that an election has prolonged.
    next_end: Option<SystemTime>,
}

impl LingerCheck {
    fn is_current(self, view: &QueueView) -> bool {
        view.last_move.is_some_and(|revision| revision <= self.revision)
            && view.term == self.term
            && self.next_end.is_none_or(|end| SystemTime::now() < end)
    }
}

impl EtcdContender {
    /// Like [`delete_overdue`](Self::delete_overdue), but sends no request unless `view` shows a key
    /// that may be overdue.
    pub(super) async fn delete_overdue_in(
        &mut self,
        view: &QueueView,
        deadline: Deadline,
    ) -> Result<bool> {
        if view.last_move.is_none() || self.linger_check.is_current(view) {
            return Ok(false);
        }
        self.linger_check = LingerCheck::default();
        // Boxed, because this rarely used future would enlarge that of every attempt.
        Box::pin(self.delete_overdue(view, deadline)).await
    }

    /// Deletes overdue claims on the lock, and returns whether `view` may now be outdated.
    pub(super) async fn delete_overdue(
        &mut self,
        view: &QueueView,
        deadline: Deadline,
    ) -> Result<bool> {
        let records = match self.read_linger_records(deadline).await {
            // With a role that covers only the lock's own range, the claim waits for the lease.
            Err(Error::Permission(_)) => Vec::new(),
            records => records?,
        };
        let prolonged = records.iter().filter_map(|kv| {
            let record = LingerRecord::decode(kv.value())?;
            // The view may predate the record, and an election with it.
            let is_in_view = kv.mod_revision() <= view.revision;
            (is_in_view && record.is_prolonged_in(view.term)).then_some((kv, record.end))
        });
        let now = SystemTime::now();
        let (overdue, pending): (Vec<_>, Vec<_>) = prolonged.partition(|(_, end)| *end <= now);
        if overdue.is_empty() {
            let next_end = pending.iter().map(|(_, end)| *end).min();
            self.linger_check = LingerCheck { revision: view.revision, term: view.term, next_end };
            return Ok(false);
        }
        let records = overdue.iter().take(CLAIMS_PER_TXN);
        let deletes: Vec<_> = records.flat_map(|(kv, _)| deletes(&self.txns.keys, kv)).collect();
        self.txn(Txn::new().and_then(deletes), deadline).await?;
        Ok(true)
    }

    async fn read_linger_records(&self, deadline: Deadline) -> Result<Vec<KeyValue>> {
        let range = self.txns.keys.linger_records();
        let options = GetOptions::new().with_range(range.end).with_limit(MAX_RECORDS);
        let mut response =
            self.shared.endpoints.get(&range.start, Some(&options), deadline).await?;
        Ok(response.value.take_kvs())
    }
}

/// Deletes `record` and its claim, each only if it has not been written since. A claim that was
/// resumed, or that uses the same key name, has a later mod revision.
fn deletes(keys: &Keys, record: &KeyValue) -> [TxnOp; 2] {
    [keys.claim_of_linger_record(record.key()), record.key().to_vec()].map(|key| {
        let unchanged = Compare::mod_revision(key.clone(), CompareOp::Equal, record.mod_revision());
        TxnOp::txn(Txn::new().when([unchanged]).and_then([TxnOp::delete(key, None)]))
    })
}
