//! The `version` strategy in SQLite. [`crate::common::version`] describes the algorithm.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::{
    Attempt, Claim, ClaimOps, Deadline, Lease, Released, Renewal, Result, Resumption, Stage, Token,
    Wake, Watched,
};
use sqlx::Row;

use super::LATE_EFFECTS;
use super::row_claim::RowClaim;
use crate::common::version::{Decision, VersionRow, granted_or_busy};
use crate::sqlite::client::dedicated::ConnectionGuard;
use crate::sqlite::client::retry::{Accept, retry};
use crate::sqlite::format::fencing;
use crate::sqlite::notify::Notifier;

pub(crate) struct VersionContender {
    stored: RowClaim,
    notifier: Arc<Notifier>,
}

impl VersionContender {
    pub(crate) fn new(stored: RowClaim, notifier: Arc<Notifier>) -> Self {
        Self { stored, notifier }
    }

    /// Updates the row if it has the `expected` version, or inserts it if `expected` is `None`.
    /// Returns the new version and the lease, or `None` if another client was first.
    async fn try_grant(
        &mut self,
        expected: Option<i64>,
        conn: &mut ConnectionGuard<'_>,
    ) -> Result<Option<(i64, Lease)>, sqlx::Error> {
        let client = Arc::clone(&self.stored.client);
        let versions = &client.db.versions;
        let statement = if expected.is_some() { &versions.update } else { &versions.insert };
        let floor = fencing::clock_floor();
        conn.force_sync(expected.is_some_and(|version| fencing::needs_sync(version, floor)))
            .await?;
        let now = client.db.boot.now();
        let mut query = self
            .stored
            .query_until(statement, now, self.stored.claim.ttl)
            .bind(self.stored.claim.label.as_deref().map(str::to_owned))
            .bind(floor);
        if let Some(expected) = expected {
            query = query.bind(expected);
        }
        // An earlier, cancelled request may have acquired the key since the row was read.
        let before = std::mem::replace(&mut self.stored.may_be_held, true);
        let rows = conn.rows(query).await?;
        self.stored.may_be_held = before || !rows.is_empty();
        conn.force_sync(false).await?;
        let version = rows.first().map(|row| row.try_get(0)).transpose()?;
        Ok(version.map(|version| (version, self.stored.lease(now))))
    }

    /// Reads the row, and writes the claim if the key is free. A busy result has a holder unless
    /// the row changed between the two requests.
    async fn read_and_write(&mut self, stage: Stage, deadline: Deadline) -> Result<Attempt> {
        let client = Arc::clone(&self.stored.client);
        // Subscribes before the read, so that a release in between is not missed.
        let wake = if stage == Stage::Wait { self.notifier.subscribe() } else { Wake::never() };
        let row = client.read_version(&self.stored.claim.key, deadline).await?;
        let expected = match Decision::new(row, self.stored.claim.token) {
            Decision::Insert => None,
            Decision::Update(version) => Some(version),
            Decision::Renew(version) => {
                self.stored.file = client.db.file().await?;
                let lease = self.stored.renew_individually(deadline.restarted()).await?;
                return Ok(granted_or_busy(lease.map(|lease| (version, lease)), wake));
            }
            Decision::Busy(row) => return Ok(row.into_busy(wake)),
        };

        let mut conn = client.writer.acquire(&client.db, deadline.restarted()).await?;
        let grant = retry!(conn, Accept::CurrentFile, self.try_grant(expected, &mut conn).await)?;
        if grant.is_some() {
            self.stored.file = conn.file();
        }
        Ok(granted_or_busy(grant, wake))
    }
}

impl ClaimOps for VersionContender {
    fn claim(&self) -> &Claim {
        &self.stored.claim
    }

    fn late_effects(&self) -> Duration {
        LATE_EFFECTS
    }

    async fn attempt(&mut self, stage: Stage, deadline: Deadline) -> Result<Attempt> {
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

    async fn watch(&mut self, deadline: Deadline) -> Result<Watched> {
        let wake = self.notifier.subscribe();
        let row = self.stored.client.read_version(&self.stored.claim.key, deadline).await?;
        Ok(Watched::of(row.and_then(VersionRow::into_holder), wake))
    }

    async fn resume(&mut self, from: &[Token], deadline: Deadline) -> Result<Resumption> {
        self.stored.resume(from, deadline).await
    }

    async fn renew(&mut self, deadline: Deadline) -> Result<Renewal> {
        self.stored.renew(deadline).await
    }

    async fn release(&mut self, deadline: Deadline) -> Result<Released> {
        let client = Arc::clone(&self.stored.client);
        // A waiter whose attempts all returned busy has nothing to release.
        if !self.stored.may_be_held {
            return Ok(Released::NotFound);
        }
        let mut conn = client.writer.acquire(&client.db, deadline).await?;
        let release = &client.db.versions.release;
        let done = retry!(conn, Accept::AnyFile, conn.execute(self.stored.query(release)).await)?;
        Ok(if done.rows_affected() > 0 { Released::Freed } else { Released::NotFound })
    }

    async fn linger(&mut self, rest: Duration, deadline: Deadline) -> Result<Option<Released>> {
        self.stored.linger(self.stored.file, rest, deadline).await
    }
}
