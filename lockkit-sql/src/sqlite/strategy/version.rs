//! The `version` strategy in SQLite. [`crate::common::version`] describes the algorithm.

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use lockkit_core::{
    Attempt, Claim, Contender, Lease, Released, Renewal, Result, Resumption, Stage, Token, Wake,
    Watched,
};
use sqlx::Row;

use super::LATE_EFFECTS;
use super::renewal::{HeldClaim, Renewals};
use super::resume::resume;
use crate::common::version::{Decision, VersionRow, granted_or_busy};
use crate::sqlite::client::Client;
use crate::sqlite::client::boot::ClockSample;
use crate::sqlite::client::dedicated::{BoundQuery, ConnectionGuard};
use crate::sqlite::client::file::FileId;
use crate::sqlite::format::batch::ClaimRow;
use crate::sqlite::format::{Statement, fencing};
use crate::sqlite::notify::Notifier;

#[derive(Debug)]
pub(crate) struct VersionContender {
    client: Arc<Client>,
    notifier: Arc<Notifier>,
    renewals: Renewals,
    claim: Claim,
    /// Whether the claim was granted, or a request's outcome is unknown.
    may_be_held: bool,
    /// The file that the claim was granted in.
    file: Option<FileId>,
}

impl VersionContender {
    pub(crate) fn new(
        client: Arc<Client>,
        notifier: Arc<Notifier>,
        renewals: Renewals,
        claim: Claim,
    ) -> Self {
        Self { client, notifier, renewals, claim, may_be_held: false, file: None }
    }

    fn query(&self, statement: &Statement, now: ClockSample, ttl: Duration) -> BoundQuery {
        let query =
            self.client.version_query(statement, &self.claim.key, self.claim.token.as_bytes());
        query.bind(now.timestamp).bind(now.after(ttl))
    }

    /// Updates the row if it has the `expected` version, or inserts it if `expected` is `None`.
    /// Returns the new version and the lease, or `None` if another client was first.
    async fn try_grant(
        &mut self,
        expected: Option<i64>,
        conn: &mut ConnectionGuard<'_>,
    ) -> Result<Option<(i64, Lease)>, sqlx::Error> {
        let client = Arc::clone(&self.client);
        let versions = &client.db.versions;
        let statement = if expected.is_some() { &versions.update } else { &versions.insert };
        let floor = fencing::clock_floor();
        conn.force_sync(expected.is_some_and(|version| fencing::needs_sync(version, floor)))
            .await?;
        let now = client.db.boot.now();
        let mut query = self
            .query(statement, now, self.claim.ttl)
            .bind(self.claim.label.as_deref().map(str::to_owned))
            .bind(floor);
        if let Some(expected) = expected {
            query = query.bind(expected);
        }
        // An earlier, cancelled request may have acquired the key since the row was read.
        let before = std::mem::replace(&mut self.may_be_held, true);
        let rows = conn.rows(query).await?;
        self.may_be_held = before || !rows.is_empty();
        conn.force_sync(false).await?;
        let version = rows.first().map(|row| row.try_get(0)).transpose()?;
        Ok(version.map(|version| (version, Lease::new(now.sent, self.claim.ttl))))
    }

    /// Reads the row, and writes the claim if the key is free. A busy result has a holder unless
    /// the row changed between the two requests.
    async fn read_and_write(&mut self, stage: Stage, timeout: Duration) -> Result<Attempt> {
        let client = Arc::clone(&self.client);
        // Subscribes before the read, so that a release in between is not missed.
        let wake = if stage == Stage::Wait { self.notifier.subscribe() } else { Wake::never() };
        let row = client.read_version(&self.claim.key, timeout).await?;
        let expected = match Decision::new(row, self.claim.token) {
            Decision::Insert => None,
            Decision::Update(version) => Some(version),
            Decision::Renew(version) => {
                self.file = client.db.file().await?;
                let renew = &client.db.versions.renew;
                let lease = self.update_expiry(renew, self.claim.ttl, timeout).await?;
                return Ok(granted_or_busy(lease.map(|lease| (version, lease)), wake));
            }
            Decision::Busy(row) => return Ok(row.into_busy(wake)),
        };
        let mut conn = client.writer.acquire(&client.db, timeout).await?;
        loop {
            match self.try_grant(expected, &mut conn).await {
                // The file was deleted or replaced. Other clients cannot see a claim in the old
                // file, so retry in the new file.
                Ok(_) if !conn.is_current().await? => conn.refresh().await?,
                Ok(grant) => {
                    if grant.is_some() {
                        self.file = conn.file();
                    }
                    return Ok(granted_or_busy(grant, wake));
                }
                Err(error) => conn.prepare_retry(error).await?,
            }
        }
    }

    /// Returns `None` if the claim is no longer held.
    async fn update_expiry(
        &self,
        statement: &Statement,
        time: Duration,
        timeout: Duration,
    ) -> Result<Option<Lease>> {
        let query = |now| self.query(statement, now, time);
        let now = self.client.update_expiry(self.file, 1, timeout, query).await?;
        Ok(now.map(|now| Lease::new(now.sent, time)))
    }

    async fn renew_individually(&self, timeout: Duration) -> Result<Renewal> {
        let renew = &self.client.db.versions.renew;
        let lease = self.update_expiry(renew, self.claim.ttl, timeout).await?;
        Ok(lease.map_or(Renewal::Gone, Renewal::Extended))
    }
}

#[async_trait]
impl Contender for VersionContender {
    fn late_effects(&self) -> Duration {
        LATE_EFFECTS
    }

    async fn attempt(&mut self, stage: Stage, timeout: Duration) -> Result<Attempt> {
        let deadline = Instant::now() + timeout;
        match self.read_and_write(stage, timeout).await? {
            // The row has changed, possibly by a deletion. A caller that does not wait would
            // conclude that the key has another holder.
            Attempt::Busy { holder: None, .. } if stage == Stage::Try => {
                let remaining = deadline.saturating_duration_since(Instant::now());
                Box::pin(self.read_and_write(stage, remaining)).await
            }
            attempt => Ok(attempt),
        }
    }

    async fn watch(&mut self, timeout: Duration) -> Result<Watched> {
        let wake = self.notifier.subscribe();
        let row = self.client.read_version(&self.claim.key, timeout).await?;
        Ok(Watched::of(row.and_then(VersionRow::into_holder), wake))
    }

    async fn resume(&mut self, from: &[Token], timeout: Duration) -> Result<Resumption> {
        let Some(&from) = from.first() else { return Ok(Resumption::Gone) };
        self.may_be_held = true;
        let Some(resumed) = resume(&self.client, &self.claim, from, timeout).await? else {
            return Ok(Resumption::Gone);
        };
        self.file = resumed.file;
        Ok(resumed.into())
    }

    async fn renew(&mut self, timeout: Duration) -> Result<Renewal> {
        let row = ClaimRow { key: self.claim.key.clone(), token: self.claim.token, id: None };
        let claim = HeldClaim { row, file: self.file };
        let individually = |timeout| self.renew_individually(timeout);
        self.renewals.renew(claim, self.claim.ttl, timeout, individually).await
    }

    async fn release(&mut self, timeout: Duration) -> Result<Released> {
        let client = Arc::clone(&self.client);
        // A waiter whose attempts all returned busy has nothing to release.
        if !self.may_be_held {
            return Ok(Released::NotFound);
        }
        let mut conn = client.writer.acquire(&client.db, timeout).await?;
        loop {
            let query = sqlx::query(client.db.versions.release.sql())
                .bind(self.claim.key.as_str().as_bytes())
                .bind(self.claim.token.as_bytes().as_slice());
            match conn.execute(query).await {
                Ok(done) if done.rows_affected() > 0 => return Ok(Released::Freed),
                Ok(_) => return Ok(Released::NotFound),
                Err(error) => conn.prepare_retry(error).await?,
            }
        }
    }

    async fn linger(&mut self, rest: Duration, timeout: Duration) -> Result<Option<Released>> {
        let held =
            self.update_expiry(&self.client.db.versions.linger, rest, timeout).await?.is_some();
        Ok(Some(if held { Released::Freed } else { Released::NotFound }))
    }
}
