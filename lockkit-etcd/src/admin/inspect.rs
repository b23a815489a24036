//! Inspects and force-releases the holders of a lock.

use std::collections::HashMap;
use std::time::Duration;

use etcd_client::{Compare, CompareOp, DeleteOptions, KeyValue, Txn, TxnOp};
use futures_util::future::try_join_all;
use lockkit_core::support::redact;
use lockkit_core::{Deadline, Error, Holder, Key, Result, Which};

use crate::format::claim::{has_moved, holders_in, is_candidate, is_contender};
use crate::format::{Keys, holder, value};
use crate::shared::Shared;

/// Only this many of a lock's oldest claims are read.
const MAX_CLAIMS: i64 = 4096;

/// Stays below etcd's default limit of 128 operations per transaction.
const DELETES_PER_TXN: usize = 100;

/// Each lease costs one request, so no expiry is reported for holders on more leases than this.
const MAX_LEASE_LOOKUPS: usize = 8;

const CONCURRENT_LEASE_LOOKUPS: usize = 100;

const BLOCKED_BY_UNRELATED_KEY: &str = "a lock has no holder, but is blocked by another etcd key \
    under `NAME/`, such as a claim on a nested name; list them with `etcdctl get --prefix`";

/// Returns the claims in `queue` that hold the lock.
fn holders<'a>(keys: &Keys, queue: &'a [KeyValue]) -> Vec<&'a KeyValue> {
    holders_in(keys, queue).iter().filter(|kv| is_contender(keys, kv)).collect()
}

/// The holder of a lock, before its expiry is known.
pub(super) struct Found {
    holder: Holder,
    /// The leases to look up.
    pub(super) leases: Vec<i64>,
}

impl Found {
    /// `queue` has the oldest of the lock's `count` keys.
    pub(super) fn in_queue(keys: &Keys, queue: &[KeyValue], count: usize) -> Option<Self> {
        let holders = holders(keys, queue);
        let unrelated = queue.iter().filter(|kv| !is_contender(keys, kv)).count();
        let mut holder = holder(keys, holders.first()?);
        holder.holders = holders.len();
        holder.waiting = Some(count.saturating_sub(holders.len() + unrelated));

        let mut leases: Vec<_> = holders.into_iter().map(KeyValue::lease).collect();
        leases.sort_unstable();
        leases.dedup();
        if leases.len() > MAX_LEASE_LOOKUPS {
            leases.clear();
        }
        Some(Self { holder, leases })
    }

    pub(super) fn into_holder(mut self, lease_ttls: &HashMap<i64, Duration>) -> Holder {
        let ttls = self.leases.iter().filter_map(|lease| lease_ttls.get(lease));
        self.holder.expires_in = ttls.max().copied();
        self.holder
    }
}

/// The error for a lock that has no holder, but cannot be acquired because of `blocker`.
fn blocked(key: &Key, blocker: &KeyValue) -> Error {
    let blocker = match std::str::from_utf8(blocker.key()) {
        Ok(text) => redact(text).escape_debug().to_string(),
        Err(_) => redact(&blocker.key().escape_ascii().to_string()).into_owned(),
    };
    Error::configuration(format!(
        "`{}` has no holder, but is blocked by the etcd key `{blocker}`, which is a claim on a \
         nested name or other data; lockkit does not delete it",
        key.redacted()
    ))
}

impl Shared {
    /// Returns the oldest claims in order, and the total number of claims.
    async fn read_queue(&self, keys: &Keys, deadline: Deadline) -> Result<(Vec<KeyValue>, usize)> {
        let options = keys.oldest_first(MAX_CLAIMS);
        let mut response = self.endpoints.get(keys.base(), Some(&options), deadline).await?.value;
        let count = usize::try_from(response.count()).unwrap_or_default();
        Ok((response.take_kvs(), count))
    }

    pub(super) async fn read_holder(
        &self,
        key: &Key,
        deadline: Deadline,
    ) -> Result<Option<Holder>> {
        let keys = self.keys(key)?;
        let (queue, count) = self.read_queue(&keys, deadline).await?;
        let Some(found) = Found::in_queue(&keys, &queue, count) else {
            return queue.first().map_or(Ok(None), |blocker| Err(blocked(key, blocker)));
        };
        let lease_ttls = self.look_up_leases(found.leases.clone(), deadline).await?;
        Ok(Some(found.into_holder(&lease_ttls)))
    }

    /// Returns the time until each of `leases` expires, if it is known.
    pub(super) async fn look_up_leases(
        &self,
        mut leases: Vec<i64>,
        deadline: Deadline,
    ) -> Result<HashMap<i64, Duration>> {
        leases.sort_unstable();
        leases.dedup();
        let mut ttls = HashMap::new();
        for group in leases.chunks(CONCURRENT_LEASE_LOOKUPS) {
            let deadline = deadline.restarted();
            let lookups: Vec<_> =
                group.iter().map(|lease| self.endpoints.look_up_lease(*lease, deadline)).collect();
            for (lease, response) in group.iter().zip(try_join_all(lookups).await?) {
                // etcd rounds down to whole seconds, but a live lease should not be reported as zero.
                if let Ok(seconds) = u64::try_from(response.value.ttl()) {
                    ttls.insert(*lease, Duration::from_secs(seconds.max(1)));
                }
            }
        }
        Ok(ttls)
    }

    pub(super) async fn delete_holders(
        &self,
        key: &Key,
        which: Which,
        deadline: Deadline,
    ) -> Result<bool> {
        let keys = self.keys(key)?;
        let (queue, _) = self.read_queue(&keys, deadline).await?;
        if queue.first().is_some_and(|first| !is_contender(&keys, first)) {
            self.core.warn(BLOCKED_BY_UNRELATED_KEY);
        }
        let selected = |kv: &&KeyValue| match which {
            Which::Fence(fence) => u64::try_from(kv.create_revision()) == Ok(fence),
            Which::Token(token) => value::has_token(kv.value(), token),
            _ => true,
        };
        let selected: Vec<&KeyValue> =
            holders(&keys, &queue).into_iter().filter(selected).collect();
        if selected.iter().any(|kv| is_candidate(&keys, kv)) {
            return Err(Error::configuration(format!(
                "`{}` is held through etcd's election API, and lockkit does not delete another \
                 program's data; stop that leader, or revoke its lease with `etcdctl lease revoke`",
                key.redacted()
            )));
        }
        let mut deleted = false;
        for part in selected.chunks(DELETES_PER_TXN) {
            deleted |= self.delete_unchanged(part, which, deadline.restarted()).await?;
            self.delete_linger_records(&keys, part, deadline.restarted()).await;
        }
        Ok(deleted)
    }

    /// Deletes the keys whose create revision is unchanged. Returns whether any was deleted.
    async fn delete_unchanged(
        &self,
        kvs: &[&KeyValue],
        which: Which,
        deadline: Deadline,
    ) -> Result<bool> {
        let deletes = kvs.iter().map(|kv| {
            let same = Compare::create_revision(kv.key(), CompareOp::Equal, kv.create_revision());
            let mut unchanged = vec![same];
            if let Which::Token(_) = which {
                // A resume changes the token, but not the create revision.
                unchanged.push(Compare::value(kv.key(), CompareOp::Equal, kv.value()));
            }
            let delete = TxnOp::delete(kv.key(), None::<DeleteOptions>);
            TxnOp::txn(Txn::new().when(unchanged).and_then([delete]))
        });
        let txn = Txn::new().and_then(deletes.collect::<Vec<_>>());
        let response = self.endpoints.txn(txn, deadline).await?;

        let parts = response.value.op_responses();
        let deleted = parts
            .iter()
            .any(|part| matches!(part, etcd_client::TxnOpResponse::Txn(txn) if txn.succeeded()));
        // If the request was sent twice, the other copy may have deleted the keys.
        Ok(deleted || response.in_doubt)
    }

    /// Deletes the linger records of deleted claims. After a failure, they expire with their leases.
    async fn delete_linger_records(&self, keys: &Keys, claims: &[&KeyValue], deadline: Deadline) {
        let moved = claims.iter().filter(|kv| has_moved(kv));
        let deletes = moved.map(|kv| {
            let delete = TxnOp::delete(keys.linger_record(kv.key()), None);
            let is_deleted = Compare::version(kv.key(), CompareOp::Equal, 0);
            TxnOp::txn(Txn::new().when([is_deleted]).and_then([delete]))
        });
        let deletes: Vec<_> = deletes.collect();
        if !deletes.is_empty() {
            let _ = self.endpoints.txn(Txn::new().and_then(deletes), deadline).await;
        }
    }
}
