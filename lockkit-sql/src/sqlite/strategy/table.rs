//! The `table` strategy in SQLite: one row per claim.
//!
//! A row is live until it expires or the machine reboots. One statement checks the key's live rows,
//! deletes the expired ones and inserts the new claim. The row's ID is the fencing token.

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use lockkit_core::{
    Attempt, BootInstant, Claim, Contender, Lease, Mode, Released, Renewal, Result, Resumption,
    Stage, Token, Wake, Watched,
};
use sqlx::Row;
use sqlx::sqlite::SqliteRow;

use super::LATE_EFFECTS;
use super::intent::Intent;
use super::renewal::{HeldClaim, Renewals};
use super::resume::resume;
use crate::common::snapshot::KeySnapshot;
use crate::common::table::{INTENT, INTENT_TTL, encode_mode};
use crate::sqlite::client::Client;
use crate::sqlite::client::boot::ClockSample;
use crate::sqlite::client::dedicated::{BoundQuery, ConnectionGuard};
use crate::sqlite::client::file::FileId;
use crate::sqlite::error::{FailureKind, classify};
use crate::sqlite::format::batch::ClaimRow;
use crate::sqlite::format::{Statement, fencing};
use crate::sqlite::notify::Notifier;

/// How many times an acquire attempt retries when its write is refused but the next read shows the
/// key as free.
const MAX_ROUNDS: u32 = 3;

#[derive(Debug)]
pub(crate) struct TableContender {
    client: Arc<Client>,
    notifier: Arc<Notifier>,
    renewals: Renewals,
    claim: Claim,
    intent: Intent,
    /// Whether the claim may have a row: it was granted, or a request's outcome is unknown.
    may_be_held: bool,
    /// The file that the claim was granted in.
    file: Option<FileId>,
    /// The ID of the granted row.
    row_id: Option<i64>,
}

struct Grant {
    fence: i64,
    lease: Lease,
}

impl TableContender {
    pub(crate) fn new(
        client: Arc<Client>,
        notifier: Arc<Notifier>,
        renewals: Renewals,
        claim: Claim,
    ) -> Self {
        Self {
            client,
            notifier,
            renewals,
            claim,
            intent: Intent::default(),
            may_be_held: false,
            file: None,
            row_id: None,
        }
    }

    /// Binds this claim's key as `?1` and its claim token as `?2`.
    fn query(&self, statement: &Statement) -> BoundQuery {
        sqlx::query(statement.sql())
            .bind(self.claim.key.as_str().as_bytes())
            .bind(self.claim.token.as_bytes().as_slice())
    }

    /// Like `query`, and also binds the boot ID as `?3`, the current time as `?4` and the new
    /// expiry as `?5`.
    fn query_until(&self, statement: &Statement, now: ClockSample, ttl: Duration) -> BoundQuery {
        let boot = &self.client.db.boot.id[..];
        self.query(statement).bind(boot).bind(now.timestamp).bind(now.after(ttl))
    }

    fn lease(&self, now: ClockSample) -> Lease {
        Lease::new(now.sent, self.claim.ttl)
    }

    /// Sends the acquire statement. Returns `None` if the key is busy.
    async fn try_grant(&mut self, mode: i64, timeout: Duration) -> Result<Option<Grant>> {
        let client = Arc::clone(&self.client);
        let mut conn = client.writer.acquire(&client.db, timeout).await?;
        loop {
            match self.try_grant_once(mode, &mut conn).await {
                // The file was deleted or replaced. Other clients cannot see a claim in the old
                // file, so retry in the new file.
                Ok(_) if !conn.is_current().await? => conn.refresh().await?,
                Ok(grant) => {
                    self.file = conn.file();
                    return Ok(grant);
                }
                Err(error) => conn.prepare_retry(error).await?,
            }
        }
    }

    async fn try_grant_once(
        &mut self,
        mode: i64,
        conn: &mut ConnectionGuard<'_>,
    ) -> Result<Option<Grant>, sqlx::Error> {
        if self.may_be_held
            && let Some(grant) = self.recover_grant(conn).await?
        {
            return Ok(Some(grant));
        }
        let floor = fencing::clock_floor();
        let sync = conn.counter_needs_sync(floor).await?;
        conn.force_sync(sync).await?;
        let db = &self.client.db;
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

    /// Renews and returns the claim if an earlier request with an unknown outcome granted it.
    async fn recover_grant(
        &self,
        conn: &mut ConnectionGuard<'_>,
    ) -> Result<Option<Grant>, sqlx::Error> {
        let now = self.client.db.boot.now();
        let query = self.query_until(&self.client.db.statements.recover, now, self.claim.ttl);
        let rows = conn.rows(query).await?;
        let Some(row) = rows.first() else { return Ok(None) };
        Ok(Some(Grant { fence: row.try_get(0)?, lease: self.lease(now) }))
    }

    async fn renew_individually(&self, timeout: Duration) -> Result<Renewal> {
        let query = |now| self.query_until(&self.client.db.statements.renew, now, self.claim.ttl);
        let now = self.client.update_expiry(self.file, 1, timeout, query).await?;
        Ok(now.map_or(Renewal::Gone, |now| Renewal::Extended(self.lease(now))))
    }

    async fn busy(
        &mut self,
        stage: Stage,
        snapshot: &KeySnapshot,
        wake: Wake,
        remaining: Duration,
    ) -> Attempt {
        if stage != Stage::Try && self.claim.mode == Mode::Exclusive && snapshot.has_readers() {
            // Best effort: without the marker, the writer only waits longer.
            let _ = self.set_intent(remaining).await;
        }
        Attempt::Busy {
            wake,
            holder: snapshot.holder(),
            free_in: snapshot.free_in(self.claim.mode),
        }
    }

    /// Blocks new readers with an intent marker, unless a fresh one exists.
    async fn set_intent(&mut self, timeout: Duration) -> Result<()> {
        if self.intent.is_fresh(BootInstant::now()) {
            return Ok(());
        }
        let client = Arc::clone(&self.client);
        let mut conn = client.writer.acquire(&client.db, timeout).await?;
        conn.refresh().await?;
        let mut statement = &client.db.statements.set_intent;
        if self.intent.may_exist() {
            statement = &client.db.statements.refresh_intent;
        }
        self.intent.sent();
        loop {
            let now = client.db.boot.now();
            match conn.execute(self.query_until(statement, now, INTENT_TTL)).await {
                Ok(done) if done.rows_affected() == 0 => {
                    statement = &client.db.statements.set_intent;
                }
                Ok(_) => {
                    self.intent.confirm(now.sent);
                    return Ok(());
                }
                Err(error) => conn.prepare_retry(error).await?,
            }
        }
    }
}

#[async_trait]
impl Contender for TableContender {
    fn late_effects(&self) -> Duration {
        LATE_EFFECTS
    }

    async fn attempt(&mut self, stage: Stage, timeout: Duration) -> Result<Attempt> {
        let mode = encode_mode(self.claim.mode)?;
        let deadline = Instant::now() + timeout;
        let remaining = || deadline.saturating_duration_since(Instant::now());
        let mut wake = None;
        let mut rounds = 0;
        // A waiter takes the file's write lock only if a read shows the key as free. The read does
        // not recognize this claim's own row, so a claim that may already be held skips the read.
        let mut read_first = stage == Stage::Wait && !self.may_be_held;
        loop {
            if !read_first && let Some(grant) = self.try_grant(mode, remaining()).await? {
                self.row_id = Some(grant.fence);
                let fence = u64::try_from(grant.fence).ok();
                return Ok(Attempt::Granted { fence, lease: grant.lease });
            }
            if stage != Stage::Try && wake.is_none() {
                wake = Some(self.notifier.subscribe());
            }
            let snapshot = self.client.read_claims(&self.claim.key, remaining()).await?;
            rounds += 1;
            if snapshot.blocks(&self.claim.key, self.claim.mode)? || rounds > MAX_ROUNDS {
                let wake = wake.unwrap_or_else(Wake::never);
                return Ok(self.busy(stage, &snapshot, wake, remaining()).await);
            }
            read_first = false;
        }
    }

    async fn watch(&mut self, timeout: Duration) -> Result<Watched> {
        let wake = self.notifier.subscribe();
        Ok(Watched::of(self.client.read_claims(&self.claim.key, timeout).await?.holder(), wake))
    }

    async fn resume(&mut self, from: &[Token], timeout: Duration) -> Result<Resumption> {
        let Some(&from) = from.first() else { return Ok(Resumption::Gone) };
        self.may_be_held = true;
        let Some(resumed) = resume(&self.client, &self.claim, from, timeout).await? else {
            return Ok(Resumption::Gone);
        };
        (self.file, self.row_id) = (resumed.file, Some(resumed.fence));
        Ok(resumed.into())
    }

    async fn renew(&mut self, timeout: Duration) -> Result<Renewal> {
        let row =
            ClaimRow { key: self.claim.key.clone(), token: self.claim.token, id: self.row_id };
        let claim = HeldClaim { row, file: self.file };
        let individually = |timeout| self.renew_individually(timeout);
        self.renewals.renew(claim, self.claim.ttl, timeout, individually).await
    }

    async fn release(&mut self, timeout: Duration) -> Result<Released> {
        let client = Arc::clone(&self.client);
        // A waiter whose attempts all returned busy has no row to delete.
        if !self.may_be_held && !self.intent.may_exist() {
            return Ok(Released::NotFound);
        }
        let mut conn = client.writer.acquire(&client.db, timeout).await?;
        let statements = &client.db.statements;
        let claims = loop {
            let claims = if self.intent.may_exist() {
                let rows = conn.rows(self.query(&statements.release_all)).await;
                rows.and_then(|rows| count_claims(&rows))
            } else {
                conn.execute(self.query(&statements.release)).await.map(|done| done.rows_affected())
            };
            match claims {
                Ok(claims) => break claims,
                Err(error) => conn.prepare_retry(error).await?,
            }
        };
        client.sweep(&mut conn).await;
        Ok(if claims > 0 { Released::Freed } else { Released::NotFound })
    }

    async fn linger(&mut self, rest: Duration, timeout: Duration) -> Result<Option<Released>> {
        let client = Arc::clone(&self.client);
        if client.db.file().await?.is_none() {
            return Ok(Some(Released::NotFound));
        }
        if self.intent.may_exist() {
            let mut conn = client.writer.acquire(&client.db, timeout).await?;
            // If this fails, the marker expires soon anyway.
            let _ = conn.execute(self.query(&client.db.statements.clear_intent)).await;
        }
        // The renewal connection orders this after any renewal that is still in flight.
        let mut conn = client.renewer.acquire(&client.db, timeout).await?;
        conn.refresh().await?;
        loop {
            let now = client.db.boot.now();
            let query = self.query_until(&client.db.statements.linger, now, rest);
            match conn.execute(query).await {
                Ok(done) if done.rows_affected() == 0 => return Ok(Some(Released::NotFound)),
                Ok(_) => return Ok(Some(Released::Freed)),
                Err(error) => conn.prepare_retry(error).await?,
            }
        }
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
