//! The `table` strategy in SQLite: one row per claim.
//!
//! A row is live until it expires or the machine reboots. One statement checks the key's live rows,
//! deletes the expired ones and inserts the new claim. The row's ID is the fencing token.

use std::sync::Arc;

use lockkit_core::{Attempt, BootInstant, Deadline, Result, Stage, Wake};

use super::row_claim::RowClaim;
use crate::common::grant::Grant;
use crate::common::snapshot::MAX_ROUNDS;
use crate::common::table::{INTENT_TTL, encode_mode};
use crate::sqlite::client::dedicated::ConnectionGuard;
use crate::sqlite::client::retry::{Accept, retry};
use crate::sqlite::error::{FailureKind, classify};
use crate::sqlite::format::fencing;

impl RowClaim {
    /// Sends the acquire statement. Returns `None` if the key is busy.
    async fn try_grant(&mut self, mode: i64, deadline: Deadline) -> Result<Option<Grant>> {
        let client = Arc::clone(&self.client);
        let mut conn = client.writer.acquire(&client.db, deadline).await?;
        let grant = retry!(conn, Accept::CurrentFile, self.insert_claim(mode, &mut conn).await)?;
        self.file = conn.file();
        Ok(grant)
    }

    async fn insert_claim(
        &mut self,
        mode: i64,
        conn: &mut ConnectionGuard<'_>,
    ) -> sqlx::Result<Option<Grant>> {
        let db = &self.client.db;
        if self.may_be_held {
            // An earlier request with an unknown outcome may have granted the claim.
            let now = db.boot.now();
            let recover = self.query_until(&db.statements.recover, now, self.claim.ttl);
            if let Some(grant) = self.fetch_grant(conn, recover, now).await? {
                return Ok(Some(grant));
            }
        }

        let floor = fencing::clock_floor();
        let sync = conn.counter_needs_sync(floor).await?;
        conn.force_sync(sync).await?;

        let now = db.boot.now();
        let query = self
            .query(db.statements.acquire(self.claim.mode))
            .bind(mode)
            .bind(self.claim.label.as_deref())
            .bind(&db.boot.id[..])
            .bind(now.timestamp)
            .bind(now.after(self.claim.ttl))
            .bind(floor);
        self.may_be_held = true;
        let result = conn.execute(query).await;
        self.may_be_held = match &result {
            Ok(done) => done.rows_affected() == 1,
            // A statement that fails with `SQLITE_BUSY` has no effect.
            Err(error) => classify(error) != FailureKind::Busy,
        };

        let fence = result?.last_insert_rowid();
        conn.force_sync(false).await?;
        Ok(self.may_be_held.then(|| Grant { fence, lease: self.lease(now) }))
    }

    /// Blocks new readers with an intent marker, unless a fresh one exists.
    async fn set_intent(&mut self, deadline: Deadline) -> Result<()> {
        if self.intent.is_fresh(BootInstant::now()) {
            return Ok(());
        }
        let client = Arc::clone(&self.client);
        let mut conn = client.writer.acquire(&client.db, deadline).await?;
        conn.refresh().await?;

        let statements = &client.db.statements;
        let mut statement = if self.intent.may_exist() {
            &statements.refresh_intent
        } else {
            &statements.set_intent
        };
        self.intent.sent();
        loop {
            let (done, now) = retry!(conn, Accept::AnyFile, {
                let now = client.db.boot.now();
                let query = self.query_until(statement, now, INTENT_TTL);
                conn.execute(query).await.map(|done| (done, now))
            })?;
            if done.rows_affected() > 0 {
                self.intent.confirm(now.sent);
                return Ok(());
            }
            // The marker has expired or was deleted.
            statement = &statements.set_intent;
        }
    }

    /// One acquire attempt of the `table` strategy.
    pub(super) async fn attempt_table(
        &mut self,
        stage: Stage,
        deadline: Deadline,
    ) -> Result<Attempt> {
        let mode = encode_mode(self.claim.mode)?;
        let mut wake = None;
        let mut rounds = 0;
        // A waiter takes the file's write lock only if a read shows the key as free. The read does
        // not recognize this claim's own row, so a claim that may already be held skips the read.
        let mut read_first = stage == Stage::Wait && !self.may_be_held;
        loop {
            if !read_first && let Some(grant) = self.try_grant(mode, deadline).await? {
                self.row_id = Some(grant.fence);
                return Ok(grant.granted());
            }
            if stage != Stage::Try && wake.is_none() {
                wake = Some(self.notifier.subscribe());
            }
            let snapshot = self.client.read_claims(&self.claim.key, deadline).await?;
            rounds += 1;
            if snapshot.blocks(&self.claim.key, self.claim.mode)? || rounds > MAX_ROUNDS {
                if snapshot.needs_intent(stage, self.claim.mode) {
                    // Best effort: without the marker, the writer only waits longer.
                    let _ = self.set_intent(deadline).await;
                }
                return Ok(snapshot.busy(self.claim.mode, wake.unwrap_or_else(Wake::never)));
            }
            read_first = false;
        }
    }
}
