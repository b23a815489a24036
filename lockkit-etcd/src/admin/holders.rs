//! Reads the holders of many locks with a few transactions.

use etcd_client::{GetResponse, Txn, TxnOp, TxnOpResponse};
use futures_util::future::try_join_all;
use lockkit_core::support::inspect_each;
use lockkit_core::{Deadline, Holder, Key, Result};

use super::inspect::Found;
use crate::client::CallError;
use crate::format::Keys;
use crate::format::claim::{has_moved, is_contender};
use crate::shared::Shared;

/// Stays below etcd's default limit of 128 operations per transaction.
const LOCKS_PER_TXN: usize = 100;

/// A lock with more claims is read on its own. With the longest labels, a response stays below 4 MiB.
const CLAIMS_PER_LOCK: i64 = 4;

const CONCURRENT_INSPECTIONS: usize = 32;

impl Shared {
    pub(super) async fn read_held(&self, names: &[Key], deadline: Deadline) -> Result<Vec<bool>> {
        let locks = self.keys_of_each(names)?;
        let queues = self.read_queues(&locks, 1, deadline).await?;
        // An attempt can delete a lingering claim that an election has prolonged.
        let is_held = |(keys, queue): (&Keys, GetResponse)| {
            queue.kvs().first().is_some_and(|kv| is_contender(keys, kv) && !has_moved(kv))
        };
        Ok(locks.iter().zip(queues).map(is_held).collect())
    }

    pub(super) async fn read_holders(
        &self,
        names: &[Key],
        deadline: Deadline,
    ) -> Result<Vec<Option<Holder>>> {
        let locks = self.keys_of_each(names)?;
        let queues = match self.read_queues(&locks, CLAIMS_PER_LOCK, deadline).await {
            // A server can refuse the transaction and still serve its reads.
            Err(error) if error.is_invalid_request() || error.is_out_of_space() => {
                return inspect_each(self, names, CONCURRENT_INSPECTIONS, deadline).await;
            }
            queues => queues?,
        };

        let mut found = Vec::new();
        let mut crowded = Vec::new();
        for ((name, keys), queue) in names.iter().zip(&locks).zip(&queues) {
            found.push(Found::in_queue(keys, queue.kvs(), queue.kvs().len()));
            if queue.more() {
                crowded.push(name.clone());
            }
        }
        let leases = found.iter().flatten().flat_map(|found| found.leases.clone()).collect();
        let lease_ttls = self.look_up_leases(leases, deadline).await?;
        let crowded = inspect_each(self, &crowded, CONCURRENT_INSPECTIONS, deadline).await?;

        let mut crowded = crowded.into_iter();
        let holder = |(found, queue): (Option<Found>, &GetResponse)| {
            if queue.more() { crowded.next()? } else { Some(found?.into_holder(&lease_ttls)) }
        };
        Ok(found.into_iter().zip(&queues).map(holder).collect())
    }

    fn keys_of_each(&self, names: &[Key]) -> Result<Vec<Keys>> {
        names.iter().map(|name| self.keys(name)).collect()
    }

    /// Reads the `limit` oldest keys of each lock.
    async fn read_queues(
        &self,
        locks: &[Keys],
        limit: i64,
        deadline: Deadline,
    ) -> Result<Vec<GetResponse>, CallError> {
        let mut requests = Vec::new();
        for group in locks.chunks(LOCKS_PER_TXN) {
            let gets = group
                .iter()
                .map(|keys| TxnOp::get(&keys.base()[..], Some(keys.oldest_first(limit))));
            let txn = Txn::new().and_then(gets.collect::<Vec<_>>());
            requests.push(self.endpoints.txn(txn, deadline));
        }

        let mut queues = Vec::new();
        for response in try_join_all(requests).await? {
            for part in response.value.op_responses() {
                if let TxnOpResponse::Get(queue) = part {
                    queues.push(queue);
                }
            }
        }
        Ok(queues)
    }
}
