//! Renews many claims of either strategy with one statement.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::support::{RenewalBatcher, RenewalOps};
use lockkit_core::{Deadline, Lease, Result};

use crate::sqlite::client::Client;
use crate::sqlite::client::boot::ClockSample;
use crate::sqlite::client::file::FileId;
use crate::sqlite::format::Statement;
use crate::sqlite::format::batch::{self, ClaimRow};

/// Combines the renewals of one client.
pub(crate) type Renewals = Arc<RenewalBatcher<BatchRenewer>>;

pub(crate) struct HeldClaim {
    pub(crate) row: ClaimRow,
    /// The file that the claim was granted in.
    pub(crate) file: Option<FileId>,
}

pub(crate) struct BatchRenewer {
    client: Arc<Client>,
    statement: Statement,
}

impl BatchRenewer {
    pub(crate) fn batcher(client: Arc<Client>) -> Renewals {
        let statement = batch::renew_statement(client.db.options.strategy, &client.db.table);
        Arc::new(RenewalBatcher::new(Self { client, statement }))
    }

    /// Returns the start of the new leases if every claim was extended.
    async fn extend_all(
        &self,
        claims: &[HeldClaim],
        ttl: Duration,
        deadline: Deadline,
    ) -> Result<Option<ClockSample>> {
        let file = claims.first().and_then(|claim| claim.file);
        if claims.iter().any(|claim| claim.file != file) {
            return Ok(None);
        }
        let rows = batch::encode(claims.iter().map(|claim| &claim.row));
        let query = |now: ClockSample| {
            let query = sqlx::query(self.statement.sql()).bind(rows.as_str());
            query.bind(&self.client.db.boot.id[..]).bind(now.timestamp).bind(now.after(ttl))
        };
        self.client.update_expiry(file, claims.len(), deadline, query).await
    }
}

impl RenewalOps for BatchRenewer {
    type Item = HeldClaim;

    /// Confirms all claims or none. Losses are rare, and individual renewals then identify them.
    async fn renew_all(
        &self,
        claims: &[HeldClaim],
        ttl: Duration,
        deadline: Deadline,
    ) -> Result<Vec<Option<Lease>>> {
        // Nothing else cancels a batch that waits for a hung disk.
        let now = self.client.within(deadline, self.extend_all(claims, ttl, deadline)).await?;
        Ok(vec![now.map(|now| Lease::new(now.sent, ttl)); claims.len()])
    }
}
