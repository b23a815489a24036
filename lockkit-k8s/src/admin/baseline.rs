//! The benchmark baseline: creates a Lease and deletes it, bypassing `lockkit-core`.

use std::sync::Arc;

use k8s_openapi::jiff::Timestamp;
use lockkit_core::{Baseline, Key, Priority, Result, Token};

use crate::client::Budget;
use crate::format::StoredClaim;
use crate::shared::Shared;

pub(crate) async fn cycle(shared: Arc<Shared>, key: Key) -> Result<()> {
    let Shared { core, leases, locks, .. } = &*shared;
    // As an ordinary claim, the Lease expires and is swept if the deletion fails.
    let claim =
        StoredClaim { token: Token::new(), ttl: core.settings().ttl, fence: None, label: None };
    let record = locks.new_record(&key, &locks.name(&key)?).with_claim(&claim, Timestamp::now());
    let created = leases.write(&record, Budget::new(core.deadline(core.op_timeout()))).await?;
    let created = created.ok_or_else(Baseline::busy)?;
    let deadline = core.deadline(core.op_timeout()).with_priority(Priority::Release);
    leases.delete(&created.record, Budget::new(deadline)).await?;
    Ok(())
}
