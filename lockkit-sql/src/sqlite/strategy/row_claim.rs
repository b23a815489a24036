//! The requests that the `table` and `version` strategies have in common.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::{Claim, Deadline, Lease, Released, Renewal, Result, Resumption, Token};
use sqlx::Row;

use super::renewal::{HeldClaim, Renewals};
use crate::common::table::encode_mode;
use crate::sqlite::client::Client;
use crate::sqlite::client::boot::ClockSample;
use crate::sqlite::client::dedicated::{BoundQuery, ConnectionGuard};
use crate::sqlite::client::file::FileId;
use crate::sqlite::client::retry::{Accept, retry};
use crate::sqlite::format::Statement;
use crate::sqlite::format::batch::ClaimRow;

/// A claim that is stored in a row.
pub(crate) struct RowClaim {
    pub(super) client: Arc<Client>,
    renewals: Renewals,
    pub(super) claim: Claim,
    /// Whether the claim was granted, or a request's outcome is unknown.
    pub(super) may_be_held: bool,
    /// The file that the claim was granted in.
    pub(super) file: Option<FileId>,
    /// See [`ClaimRow::id`].
    pub(super) row_id: Option<i64>,
}

pub(super) struct Grant {
    pub(super) fence: i64,
    pub(super) lease: Lease,
}

impl RowClaim {
    pub(crate) fn new(client: Arc<Client>, renewals: Renewals, claim: Claim) -> Self {
        Self { client, renewals, claim, may_be_held: false, file: None, row_id: None }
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

    /// Takes over the detached claim `from`.
    ///
    /// # Cancel safety
    /// Once polled, the statement may take effect. A later release runs after it.
    pub(super) async fn resume(
        &mut self,
        from: &[Token],
        deadline: Deadline,
    ) -> Result<Resumption> {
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
        let Some(Grant { fence, lease }) = resumed else { return Ok(Resumption::Gone) };

        self.file = conn.file();
        self.row_id = Some(fence);
        Ok(Resumption::Resumed { fence: u64::try_from(fence).ok(), lease })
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

    pub(super) async fn renew(&self, deadline: Deadline) -> Result<Renewal> {
        let row =
            ClaimRow { key: self.claim.key.clone(), token: self.claim.token, id: self.row_id };
        let held = HeldClaim { row, file: self.file };
        let individually = || async {
            let lease = self.renew_individually(deadline).await?;
            Ok(lease.map_or(Renewal::Gone, Renewal::Extended))
        };
        self.renewals.renew_by(held, self.claim.ttl, deadline, individually).await
    }

    /// Returns `None` if the claim is no longer held.
    pub(super) async fn renew_individually(&self, deadline: Deadline) -> Result<Option<Lease>> {
        let db = &self.client.db;
        let renew = if db.uses_versions() { &db.versions.renew } else { &db.statements.renew };
        let query = |now| self.query_until(renew, now, self.claim.ttl);
        let now = self.client.update_expiry(self.file, 1, deadline, query).await?;
        Ok(now.map(|now| self.lease(now)))
    }

    /// Makes the claim in `file` expire after `rest`. The renewal connection orders this after any
    /// renewal that is still in flight.
    pub(super) async fn linger(
        &self,
        file: Option<FileId>,
        rest: Duration,
        deadline: Deadline,
    ) -> Result<Option<Released>> {
        let db = &self.client.db;
        let linger = if db.uses_versions() { &db.versions.linger } else { &db.statements.linger };
        let query = |now| self.query_until(linger, now, rest);
        let was_found = self.client.update_expiry(file, 1, deadline, query).await?.is_some();
        Ok(Some(if was_found { Released::Freed } else { Released::NotFound }))
    }
}
