//! The operations of one claim. The `table` and `version` strategies differ mainly in their attempts.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::{
    Attempt, Claim, ClaimOps, Deadline, Lease, Priority, Released, Renewal, Result, Resumption,
    Stage, Token, Watched,
};
use sqlx::Row;
use sqlx::sqlite::SqliteRow;

use super::intent::Intent;
use super::renewal::{HeldClaim, Renewals};
use crate::common::grant::Grant;
use crate::common::table::{INTENT, encode_mode};
use crate::sqlite::client::Client;
use crate::sqlite::client::boot::ClockSample;
use crate::sqlite::client::dedicated::{BoundQuery, ConnectionGuard};
use crate::sqlite::client::file::FileId;
use crate::sqlite::client::retry::{Accept, retry};
use crate::sqlite::format::Statement;
use crate::sqlite::format::batch::ClaimRow;
use crate::sqlite::notify::Notifier;

/// How long a cancelled request can still take effect after a release.
///
/// A connection runs its statements in order, so a release normally follows all cancelled requests.
/// Only a connection that was replaced may still be running such a request, and its busy timeout is
/// a few milliseconds.
const LATE_EFFECTS: Duration = Duration::from_millis(100);

/// A claim that is stored in a row.
pub(crate) struct RowClaim {
    pub(super) client: Arc<Client>,
    renewals: Renewals,
    pub(super) notifier: Arc<Notifier>,
    pub(super) claim: Claim,
    /// Whether the claim was granted, or a request's outcome is unknown.
    pub(super) may_be_held: bool,
    /// The file that the claim was granted in.
    pub(super) file: Option<FileId>,
    /// See [`ClaimRow::id`].
    pub(super) row_id: Option<i64>,
    /// Only the `table` strategy stores intent markers.
    pub(super) intent: Intent,
}

impl RowClaim {
    pub(crate) fn new(
        client: Arc<Client>,
        renewals: Renewals,
        notifier: Arc<Notifier>,
        claim: Claim,
    ) -> Self {
        let intent = Intent::default();
        Self {
            client,
            renewals,
            notifier,
            claim,
            may_be_held: false,
            file: None,
            row_id: None,
            intent,
        }
    }

    /// Binds this claim's key as `?1` and its claim token as `?2`.
    pub(super) fn query(&self, statement: &Statement) -> BoundQuery {
        sqlx::query(statement.sql())
            .bind(self.claim.key.as_str().as_bytes())
            .bind(self.claim.token.as_bytes().as_slice())
    }

    /// Like `query`, and also binds the boot ID as `?3`, the current time as `?4` and the new
    /// expiry as `?5`.
    pub(super) fn query_until(
        &self,
        statement: &Statement,
        now: ClockSample,
        ttl: Duration,
    ) -> BoundQuery {
        let boot = &self.client.db.boot.id[..];
        self.query(statement).bind(boot).bind(now.timestamp).bind(now.after(ttl))
    }

    pub(super) fn lease(&self, now: ClockSample) -> Lease {
        Lease::new(now.sent, self.claim.ttl)
    }

    /// Runs a `query` that returns the claim's fencing token if it has started a lease at `now`.
    pub(super) async fn fetch_grant(
        &self,
        conn: &mut ConnectionGuard<'_>,
        query: BoundQuery,
        now: ClockSample,
    ) -> sqlx::Result<Option<Grant>> {
        let rows = conn.rows(query).await?;
        let Some(row) = rows.first() else { return Ok(None) };
        Ok(Some(Grant { fence: row.try_get(0)?, lease: self.lease(now) }))
    }

    /// Returns `None` if the claim is no longer held.
    pub(super) async fn renew_individually(&self, deadline: Deadline) -> Result<Option<Lease>> {
        let db = &self.client.db;
        let renew = if db.uses_versions() { &db.versions.renew } else { &db.statements.renew };
        let query = |now| self.query_until(renew, now, self.claim.ttl);
        let now = self.client.update_expiry(self.file, 1, deadline, query).await?;
        Ok(now.map(|now| self.lease(now)))
    }
}

impl ClaimOps for RowClaim {
    fn claim(&self) -> &Claim {
        &self.claim
    }

    fn late_effects(&self) -> Duration {
        LATE_EFFECTS
    }

    async fn attempt(&mut self, stage: Stage, mut deadline: Deadline) -> Result<Attempt> {
        // The engine does not repeat a caller's only attempt, so that waits for a locked file for as long
        // as it can, like a renewal.
        if stage == Stage::Try && deadline.timeout() > deadline.op_timeout() {
            deadline = deadline.with_priority(Priority::Renewal);
        }

        if self.client.db.uses_versions() {
            return self.attempt_version(stage, deadline).await;
        }
        self.attempt_table(stage, deadline).await
    }

    async fn watch(&mut self, deadline: Deadline) -> Result<Watched> {
        let wake = self.notifier.subscribe();
        Ok(Watched::of(self.client.read_holder(&self.claim.key, deadline).await?, wake))
    }

    /// Takes over the detached claim `from`.
    ///
    /// # Cancel safety
    /// Once polled, the statement may take effect. A later release runs after it.
    async fn resume(&mut self, from: &[Token], deadline: Deadline) -> Result<Resumption> {
        let Some(from) = from.first() else { return Ok(Resumption::Gone) };
        self.may_be_held = true;

        let db = &self.client.db;
        let mode = encode_mode(self.claim.mode)?;
        let resume = if db.uses_versions() { &db.versions.resume } else { &db.statements.resume };
        let mut conn = self.client.writer.acquire(db, deadline).await?;
        let resumed = retry!(conn, Accept::CurrentFile, {
            let now = db.boot.now();
            let query = self
                .query_until(resume, now, self.claim.ttl)
                .bind(self.claim.label.as_deref())
                .bind(from.as_bytes().as_slice())
                .bind(mode);
            self.fetch_grant(&mut conn, query, now).await
        })?;
        let Some(grant) = resumed else { return Ok(Resumption::Gone) };

        self.file = conn.file();
        self.row_id = Some(grant.fence);
        Ok(grant.resumed())
    }

    async fn renew(&mut self, deadline: Deadline) -> Result<Renewal> {
        let row =
            ClaimRow { key: self.claim.key.clone(), token: self.claim.token, id: self.row_id };
        let held = HeldClaim { row, file: self.file };
        let individually = || async {
            let lease = self.renew_individually(deadline).await?;
            Ok(lease.map_or(Renewal::Gone, Renewal::Extended))
        };
        self.renewals.renew_by(held, self.claim.ttl, deadline, individually).await
    }

    async fn release(&mut self, deadline: Deadline) -> Result<Released> {
        // A waiter whose attempts all returned busy has nothing to release.
        if !self.may_be_held && !self.intent.may_exist() {
            return Ok(Released::NotFound);
        }

        let db = &self.client.db;
        let release =
            if db.uses_versions() { &db.versions.release } else { &db.statements.release };
        let mut conn = self.client.writer.acquire(db, deadline).await?;
        let claims = retry!(conn, Accept::AnyFile, {
            if self.intent.may_exist() {
                let rows = conn.rows(self.query(&db.statements.release_all)).await;
                rows.and_then(|rows| count_claims(&rows))
            } else {
                conn.execute(self.query(release)).await.map(|done| done.rows_affected())
            }
        })?;

        // `version` keeps its rows, because they store the fencing tokens.
        if !db.uses_versions() {
            self.client.sweep(&mut conn).await;
        }
        Ok(if claims > 0 { Released::Freed } else { Released::NotFound })
    }

    /// The renewal connection orders this after any renewal that is still in flight.
    async fn linger(&mut self, rest: Duration, mut deadline: Deadline) -> Result<Option<Released>> {
        let db = &self.client.db;
        let mut file = self.file;
        if !db.uses_versions() {
            file = db.file().await?;
            if file.is_none() {
                return Ok(Some(Released::NotFound));
            }
            if self.intent.may_exist() {
                let mut conn = self.client.writer.acquire(db, deadline).await?;
                // If this fails, the marker expires soon anyway.
                let _ = conn.execute(self.query(&db.statements.clear_intent)).await;
            }
            deadline = deadline.restarted();
        }

        let linger = if db.uses_versions() { &db.versions.linger } else { &db.statements.linger };
        let query = |now| self.query_until(linger, now, rest);
        let was_found = self.client.update_expiry(file, 1, deadline, query).await?.is_some();
        Ok(Some(if was_found { Released::Freed } else { Released::NotFound }))
    }
}

/// Counts the rows that `release_all` deleted, excluding intent markers.
fn count_claims(rows: &[SqliteRow]) -> sqlx::Result<u64> {
    rows.iter().map(|row| Ok(u64::from(row.try_get::<i64, _>(0)? != INTENT))).sum()
}
