//! The `table` strategy in SQLite: one row per claim.
//!
//! A row is live until it expires or the machine reboots. One statement checks the key's live rows,
//! deletes the expired ones and inserts the new claim. The row's ID is the fencing token.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::{
    Attempt, BootInstant, Claim, ClaimOps, Deadline, Mode, Released, Renewal, Result, Resumption,
    Stage, Token, Wake, Watched,
};
use sqlx::Row;
use sqlx::sqlite::SqliteRow;

use super::LATE_EFFECTS;
use super::intent::Intent;
use super::row_claim::{Grant, RowClaim};
use crate::common::snapshot::KeySnapshot;
use crate::common::table::{INTENT, INTENT_TTL, encode_mode};
use crate::sqlite::client::dedicated::ConnectionGuard;
use crate::sqlite::client::retry::{Accept, retry};
use crate::sqlite::error::{FailureKind, classify};
use crate::sqlite::format::fencing;
use crate::sqlite::notify::Notifier;

/// How many times an acquire attempt retries when its write is refused but the next read shows the
/// key as free.
const MAX_ROUNDS: u32 = 3;

pub(crate) struct TableContender {
    stored: RowClaim,
    notifier: Arc<Notifier>,
    intent: Intent,
}

impl TableContender {
    pub(crate) fn new(stored: RowClaim, notifier: Arc<Notifier>) -> Self {
        Self { stored, notifier, intent: Intent::default() }
    }

    /// Sends the acquire statement. Returns `None` if the key is busy.
    async fn try_grant(&mut self, mode: i64, deadline: Deadline) -> Result<Option<Grant>> {
        let client = Arc::clone(&self.stored.client);
        let mut conn = client.writer.acquire(&client.db, deadline).await?;
        let grant = retry!(conn, Accept::CurrentFile, self.try_grant_once(mode, &mut conn).await)?;
        self.stored.file = conn.file();
        Ok(grant)
    }

    async fn try_grant_once(
        &mut self,
        mode: i64,
        conn: &mut ConnectionGuard<'_>,
    ) -> Result<Option<Grant>, sqlx::Error> {
        let db = &self.stored.client.db;
        if self.stored.may_be_held {
            // An earlier request with an unknown outcome may have granted the claim.
            let now = db.boot.now();
            let recover =
                self.stored.query_until(&db.statements.recover, now, self.stored.claim.ttl);
            if let Some(grant) = self.stored.fetch_grant(conn, recover, now).await? {
                return Ok(Some(grant));
            }
        }

        let floor = fencing::clock_floor();
        let sync = conn.counter_needs_sync(floor).await?;
        conn.force_sync(sync).await?;

        let now = db.boot.now();
        let query = self
            .stored
            .query(db.statements.acquire(self.stored.claim.mode))
            .bind(mode)
            .bind(self.stored.claim.label.as_deref())
            .bind(&db.boot.id[..])
            .bind(now.timestamp)
            .bind(now.after(self.stored.claim.ttl))
            .bind(floor);
        self.stored.may_be_held = true;
        let result = conn.execute(query).await;
        self.stored.may_be_held = match &result {
            Ok(done) => done.rows_affected() == 1,
            // A statement that fails with `SQLITE_BUSY` has no effect.
            Err(error) => classify(error) != FailureKind::Busy,
        };

        let fence = result?.last_insert_rowid();
        conn.force_sync(false).await?;
        Ok(self.stored.may_be_held.then(|| Grant { fence, lease: self.stored.lease(now) }))
    }

    async fn busy(
        &mut self,
        stage: Stage,
        snapshot: &KeySnapshot,
        wake: Wake,
        deadline: Deadline,
    ) -> Attempt {
        if stage != Stage::Try
            && self.stored.claim.mode == Mode::Exclusive
            && snapshot.has_readers()
        {
            // Best effort: without the marker, the writer only waits longer.
            let _ = self.set_intent(deadline).await;
        }
        Attempt::Busy {
            wake,
            holder: snapshot.holder(),
            free_in: snapshot.free_in(self.stored.claim.mode),
        }
    }

    /// Blocks new readers with an intent marker, unless a fresh one exists.
    async fn set_intent(&mut self, deadline: Deadline) -> Result<()> {
        if self.intent.is_fresh(BootInstant::now()) {
            return Ok(());
        }
        let client = Arc::clone(&self.stored.client);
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
                let query = self.stored.query_until(statement, now, INTENT_TTL);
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
}

impl ClaimOps for TableContender {
    fn claim(&self) -> &Claim {
        &self.stored.claim
    }

    fn late_effects(&self) -> Duration {
        LATE_EFFECTS
    }

    async fn attempt(&mut self, stage: Stage, deadline: Deadline) -> Result<Attempt> {
        let mode = encode_mode(self.stored.claim.mode)?;
        let mut wake = None;
        let mut rounds = 0;
        // A waiter takes the file's write lock only if a read shows the key as free. The read does
        // not recognize this claim's own row, so a claim that may already be held skips the read.
        let mut read_first = stage == Stage::Wait && !self.stored.may_be_held;
        loop {
            if !read_first && let Some(grant) = self.try_grant(mode, deadline).await? {
                self.stored.row_id = Some(grant.fence);
                let fence = u64::try_from(grant.fence).ok();
                return Ok(Attempt::Granted { fence, lease: grant.lease });
            }
            if stage != Stage::Try && wake.is_none() {
                wake = Some(self.notifier.subscribe());
            }
            let snapshot = self.stored.client.read_claims(&self.stored.claim.key, deadline).await?;
            rounds += 1;
            if snapshot.blocks(&self.stored.claim.key, self.stored.claim.mode)?
                || rounds > MAX_ROUNDS
            {
                let wake = wake.unwrap_or_else(Wake::never);
                return Ok(self.busy(stage, &snapshot, wake, deadline).await);
            }
            read_first = false;
        }
    }

    async fn watch(&mut self, deadline: Deadline) -> Result<Watched> {
        let wake = self.notifier.subscribe();
        let snapshot = self.stored.client.read_claims(&self.stored.claim.key, deadline).await?;
        Ok(Watched::of(snapshot.holder(), wake))
    }

    async fn resume(&mut self, from: &[Token], deadline: Deadline) -> Result<Resumption> {
        self.stored.resume(from, deadline).await
    }

    async fn renew(&mut self, deadline: Deadline) -> Result<Renewal> {
        self.stored.renew(deadline).await
    }

    async fn release(&mut self, deadline: Deadline) -> Result<Released> {
        let client = Arc::clone(&self.stored.client);
        // A waiter whose attempts all returned busy has no row to delete.
        if !self.stored.may_be_held && !self.intent.may_exist() {
            return Ok(Released::NotFound);
        }
        let mut conn = client.writer.acquire(&client.db, deadline).await?;
        let statements = &client.db.statements;
        let claims = retry!(conn, Accept::AnyFile, {
            if self.intent.may_exist() {
                let rows = conn.rows(self.stored.query(&statements.release_all)).await;
                rows.and_then(|rows| count_claims(&rows))
            } else {
                let done = conn.execute(self.stored.query(&statements.release)).await;
                done.map(|done| done.rows_affected())
            }
        })?;

        client.sweep(&mut conn).await;
        Ok(if claims > 0 { Released::Freed } else { Released::NotFound })
    }

    async fn linger(&mut self, rest: Duration, deadline: Deadline) -> Result<Option<Released>> {
        let client = Arc::clone(&self.stored.client);
        let file = client.db.file().await?;
        if file.is_none() {
            return Ok(Some(Released::NotFound));
        }
        if self.intent.may_exist() {
            let mut conn = client.writer.acquire(&client.db, deadline).await?;
            // If this fails, the marker expires soon anyway.
            let _ = conn.execute(self.stored.query(&client.db.statements.clear_intent)).await;
        }
        self.stored.linger(file, rest, deadline.restarted()).await
    }
}

/// Counts the rows that `release_all` deleted, excluding intent markers.
fn count_claims(rows: &[SqliteRow]) -> Result<u64, sqlx::Error> {
    let mut claims = 0;
    for row in rows {
        claims += u64::from(row.try_get::<i64, _>(0)? != INTENT);
    }
    Ok(claims)
}
