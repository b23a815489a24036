//! The `version` strategy in SQLite. [`crate::common::version`] describes the algorithm.

use std::sync::Arc;

use lockkit_core::{Attempt, Deadline, Result, Stage, Wake};

use super::row_claim::RowClaim;
use crate::common::grant::Grant;
use crate::common::version::{Decision, granted_or_busy};
use crate::sqlite::client::dedicated::ConnectionGuard;
use crate::sqlite::client::retry::{Accept, retry};
use crate::sqlite::format::fencing;

impl RowClaim {
    /// Updates the row if it has the `expected` version, or inserts it if `expected` is `None`.
    /// Returns `None` if another client was first.
    async fn write_version(
        &mut self,
        expected: Option<i64>,
        conn: &mut ConnectionGuard<'_>,
    ) -> sqlx::Result<Option<Grant>> {
        let client = Arc::clone(&self.client);
        let versions = &client.db.versions;
        let statement = if expected.is_some() { &versions.update } else { &versions.insert };
        let floor = fencing::clock_floor();
        conn.force_sync(expected.is_some_and(|version| fencing::needs_sync(version, floor)))
            .await?;
        let now = client.db.boot.now();
        let mut query = self
            .query_until(statement, now, self.claim.ttl)
            .bind(self.claim.label.as_deref().map(str::to_owned))
            .bind(floor);
        if let Some(expected) = expected {
            query = query.bind(expected);
        }
        // An earlier, cancelled request may have acquired the key since the row was read.
        let before = std::mem::replace(&mut self.may_be_held, true);
        let grant = self.fetch_grant(conn, query, now).await?;
        self.may_be_held = before || grant.is_some();
        conn.force_sync(false).await?;
        Ok(grant)
    }

    /// Reads the row, and writes the claim if the key is free. A busy result has a holder unless
    /// the row changed between the two requests.
    async fn read_and_write(&mut self, stage: Stage, deadline: Deadline) -> Result<Attempt> {
        let client = Arc::clone(&self.client);
        // Subscribes before the read, so that a release in between is not missed.
        let wake = if stage == Stage::Wait { self.notifier.subscribe() } else { Wake::never() };
        let row = client.read_version(&self.claim.key, deadline).await?;
        let expected = match Decision::new(row, self.claim.token) {
            Decision::Insert => None,
            Decision::Update(version) => Some(version),
            Decision::Renew(version) => {
                self.file = client.db.file().await?;
                let lease = self.renew_individually(deadline.restarted()).await?;
                let grant = lease.map(|lease| Grant { fence: version, lease });
                return Ok(granted_or_busy(grant, wake));
            }
            Decision::Busy(row) => return Ok(row.into_busy(wake)),
        };

        let mut conn = client.writer.acquire(&client.db, deadline.restarted()).await?;
        let grant =
            retry!(conn, Accept::CurrentFile, self.write_version(expected, &mut conn).await)?;
        if grant.is_some() {
            self.file = conn.file();
        }
        Ok(granted_or_busy(grant, wake))
    }

    /// One acquire attempt of the `version` strategy.
    pub(super) async fn attempt_version(
        &mut self,
        stage: Stage,
        deadline: Deadline,
    ) -> Result<Attempt> {
        match self.read_and_write(stage, deadline).await? {
            // The row has changed, possibly by a deletion. A caller that does not wait would
            // conclude that the key has another holder.
            Attempt::Busy { holder: None, .. } if stage == Stage::Try => {
                let remaining = deadline.at_most(deadline.remaining());
                Box::pin(self.read_and_write(stage, remaining)).await
            }
            attempt => Ok(attempt),
        }
    }
}
