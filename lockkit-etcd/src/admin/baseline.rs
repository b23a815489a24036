//! The benchmark baseline: creates a key on an existing lease and deletes the key, bypassing
//! `lockkit-core`.

use std::sync::Arc;

use etcd_client::{Compare, CompareOp, PutOptions, Txn, TxnOp};
use lockkit_core::{Baseline, Error, Key, Result};

use crate::error::from_driver;
use crate::format::claim::BASELINE_SUFFIX;
use crate::shared::Shared;

pub(crate) fn cycle(shared: &Arc<Shared>, key: &Key) -> Baseline {
    let name = shared.keys(key).map(|keys| [keys.base(), BASELINE_SUFFIX].concat());
    let owned = Arc::clone(shared);
    Baseline::new(&shared.core, async move { run(owned, name?).await })
}

/// Uses the same endpoint and connection as a claim would.
async fn run(shared: Arc<Shared>, name: Vec<u8>) -> Result<()> {
    let core = &shared.core;
    let lease_ref =
        shared.leases.join(core.settings().ttl, core.deadline(core.op_timeout())).await?;
    let (endpoint, _) = shared.endpoints.preferred();
    let connected = endpoint.connection.client().await?;
    let mut store = connected.client.kv_client();
    let on_lease = PutOptions::new().with_lease(lease_ref.lease().id());
    let create = Txn::new()
        .when([Compare::version(name.clone(), CompareOp::Equal, 0)])
        .and_then([TxnOp::put(name.clone(), Vec::new(), Some(on_lease))]);
    let on_error = |error| {
        // The key may be left behind, and renewals of other claims must not keep it alive.
        lease_ref.lease().retire();
        Error::from(from_driver(endpoint.name(), error))
    };
    if !store.txn(create).await.map_err(on_error)?.succeeded() {
        return Err(Baseline::busy());
    }
    store.delete(name, None).await.map_err(on_error).map(drop)
}
