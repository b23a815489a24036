//! Renews many claims with one keep-alive per lease and one transaction that reads their keys.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Txn, TxnOp, TxnOpResponse};
use lockkit_core::support::RenewalOps;
use lockkit_core::{BootInstant, Deadline, Lease, Result};

use super::lease::ServerLease;
use super::quorum::{Acknowledgement, LastQuorum};
use crate::client::Endpoints;

/// Batches accept a keep-alive that is up to this fraction of the TTL old. The claims of a lease
/// are due together, so all their batches then share one.
const KEEP_ALIVE_AGE_DIVISOR: u32 = 30;

/// The key of a held claim, as the claim last saw it.
#[derive(Debug)]
pub(crate) struct HeldKey {
    pub(crate) key: Vec<u8>,
    pub(crate) created: i64,
    pub(crate) lease: Arc<ServerLease>,
}

pub(crate) struct BatchRenewer {
    pub(super) endpoints: Arc<Endpoints>,
    pub(super) quorum: Arc<LastQuorum>,
}

impl RenewalOps for BatchRenewer {
    type Item = HeldKey;

    /// The default of etcd's `--max-txn-ops`. If a server has a lower limit, it rejects the
    /// transaction and the claims are renewed individually.
    const MAX_CLAIMS: usize = 128;

    async fn renew_all(
        &self,
        items: &[HeldKey],
        ttl: Duration,
        deadline: Deadline,
    ) -> Result<Vec<Option<Lease>>> {
        let since = BootInstant::now() - ttl / KEEP_ALIVE_AGE_DIVISOR;
        let mut leases: Vec<_> = items.iter().map(|item| &item.lease).collect();
        leases.sort_unstable_by_key(|lease| lease.id());
        leases.dedup_by_key(|lease| lease.id());

        // One read per key, because a range would also scan the keys of all other claims. The
        // reads include values, because etcd 3.7 omits the lease from keys-only reads.
        let get = |item: &HeldKey| TxnOp::get(item.key.clone(), None);
        let txn = Txn::new().and_then(items.iter().map(get).collect::<Vec<_>>());
        let (response, _) =
            tokio::join!(self.endpoints.txn(txn, deadline), extend(&leases, since, deadline));
        let response = match response {
            // Old servers apply their quota to all transactions, but not to an individual read.
            Err(error) if error.is_out_of_space() => return Ok(vec![None; items.len()]),
            response => response?,
        };
        // A read-only transaction is linearizable, so it involves a majority. It may reveal that a
        // deposed leader acknowledged the keep-alive, in which case `extend` sends another.
        self.quorum.record(Acknowledgement::new(response.sent, response.value.header()));
        let extended = extend(&leases, since, deadline).await;

        let confirm = |(item, result): (&HeldKey, TxnOpResponse)| {
            let TxnOpResponse::Get(get) = result else { return None };
            let unchanged = get.kvs().first().is_some_and(|kv| {
                kv.create_revision() == item.created && kv.lease() == item.lease.id()
            });
            let (_, validity) = extended.iter().find(|(id, _)| *id == item.lease.id())?;
            let mut validity = unchanged.then(|| validity.clone())?;
            // The next renewal is due TTL/3 after this time, which bounds how long a deleted key
            // goes unnoticed.
            validity.sent = validity.sent.min(response.sent);
            Some(validity)
        };
        Ok(items.iter().zip(response.value.op_responses()).map(confirm).collect())
    }
}

/// Returns the ID and validity of each lease that has a keep-alive sent at or after `since`.
async fn extend(
    leases: &[&Arc<ServerLease>],
    since: BootInstant,
    deadline: Deadline,
) -> Vec<(i64, Lease)> {
    let mut extended = Vec::new();
    // The claims of a retired lease must move, which only an individual renewal does.
    for lease in leases.iter().filter(|lease| !lease.is_retired()) {
        if lease.extend(since, deadline).await.is_ok() {
            extended.push((lease.id(), lease.validity()));
        }
    }
    extended
}
