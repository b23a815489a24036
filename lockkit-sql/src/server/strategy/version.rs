//! The `version` strategy on a database server. [`crate::common::version`] describes the algorithm.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use lockkit_core::support::RenewalBatcher;
use lockkit_core::{
    Attempt, Claim, ClaimOps, Contender, Deadline, Holder, Key, Lease, Priority, Released, Renewal,
    Result, Resumption, Stage, Token, Wake, Watched, Which,
};

use super::renewal::BatchRenewer;
use super::row_claim::{Expected, RowClaim};
use super::{LockStrategy, for_read, read_holders};
use crate::common::grant::Grant;
use crate::common::snapshot::is_selected;
use crate::common::strategy::Strategy;
use crate::common::table::TableName;
use crate::common::version::{Decision, VersionRow, granted_or_busy, required_token};
use crate::server::client::{Client, Response};
use crate::server::driver::connection::{QueryResult, Row};
use crate::server::error::malformed;
use crate::server::format::dialect::Dialect;
use crate::server::format::hex::decode_hex;
use crate::server::format::long_poll::{VERSION_STATE, version_state};
use crate::server::format::statement::{Value, bind_key};
use crate::server::format::version::VersionStatements;
use crate::server::long_poll::LongPoll;
use crate::server::pool::Via;

/// In a response with several rows, the key follows the columns that [`decode`] reads.
const KEY_COLUMN: usize = 6;

pub(crate) struct VersionStrategy {
    client: Arc<Client>,
    statements: VersionStatements,
    renewals: RenewalBatcher<BatchRenewer>,
    long_poll: LongPoll,
}

impl VersionStrategy {
    pub(crate) fn new(client: Arc<Client>, table: &TableName) -> Self {
        let renewer = BatchRenewer::new(Arc::clone(&client), Strategy::Version, table);
        Self {
            statements: VersionStatements::new(client.dialect, table),
            renewals: RenewalBatcher::new(renewer),
            long_poll: LongPoll::new(Arc::clone(&client.connector), VERSION_STATE),
            client,
        }
    }

    /// Subscribes a MySQL waiter to the next change of a row that had this `state`.
    fn subscribe(&self, stage: Stage, key: &Key, state: i64) -> Wake {
        match (stage, self.client.dialect) {
            (Stage::Wait, Dialect::MySql) => self.long_poll.subscribe(key, state),
            _ => Wake::never(),
        }
    }

    async fn read(&self, key: &Key, deadline: Deadline) -> Result<Option<VersionRow>> {
        let response =
            self.client.execute(&self.statements.read, &[bind_key(key)], deadline).await?;
        decode_row(&response.result)
    }
}

/// Converts the response to an update that returns the version.
fn grant_of(response: &Response, ttl: Duration) -> Grant {
    Grant { fence: response.result.number(), lease: Lease::new(response.sent, ttl) }
}

fn decode_row(result: &QueryResult) -> Result<Option<VersionRow>> {
    result.rows.first().map(decode).transpose().map_err(malformed)
}

fn decode(row: &Row) -> Result<VersionRow, sqlx::Error> {
    let micros = |n: i64| Duration::from_micros(u64::try_from(n).unwrap_or(0));
    let ends = row.int(2)?;
    let since = row.int(3)?;
    let now = row.int(5)?;
    Ok(VersionRow {
        version: row.int(0)?,
        is_held: ends > now,
        token: row.ascii(1)?.parse().ok(),
        label: decode_hex(&row.ascii(4)?),
        held_for: micros(now.saturating_sub(since)),
        expires_in: micros(ends.saturating_sub(now)),
    })
}

impl LockStrategy for VersionStrategy {
    fn contend(self: Arc<Self>, claim: Claim) -> Box<dyn Contender> {
        let stored = RowClaim::new(Arc::clone(&self.client), claim);
        VersionContender { strategy: self, stored }.into_contender()
    }

    fn ping(&self, deadline: Deadline) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.client.execute(&self.statements.probe, &[], deadline).await?;
            Ok(())
        })
    }

    fn inspect<'a>(
        &'a self,
        key: &'a Key,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Option<Holder>>> {
        Box::pin(
            async move { Ok(self.read(key, deadline).await?.and_then(VersionRow::into_holder)) },
        )
    }

    fn holders<'a>(
        &'a self,
        keys: &'a [Key],
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Vec<Option<Holder>>>> {
        let holder = |row: &Row| Ok(decode(row)?.into_holder());
        let query = (&self.statements.read_many, KEY_COLUMN);
        Box::pin(read_holders(&self.client, query, keys, deadline, holder))
    }

    fn force_release<'a>(
        &'a self,
        key: &'a Key,
        which: Which,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let Some(row) = self.read(key, deadline).await? else { return Ok(false) };
            if !row.is_held || !is_selected(which, row.version, row.token) {
                return Ok(false);
            }
            let token = required_token(which).map_or_default(|token| token.to_string());
            let args = [
                bind_key(key),
                ("version", Value::Int(row.version)),
                ("token", Value::Ascii(&token)),
            ];
            let client = &self.client;
            let response = client.execute(&self.statements.force_release, &args, deadline).await?;
            Ok(response.result.affected > 0)
        })
    }

    fn close(&self) {
        self.long_poll.close();
    }
}

struct VersionContender {
    strategy: Arc<VersionStrategy>,
    stored: RowClaim,
}

impl VersionContender {
    /// Reads the row, and writes the claim if the key is free. A busy result has a holder unless
    /// the row changed between the two requests.
    async fn read_and_write(&mut self, stage: Stage, deadline: Deadline) -> Result<Attempt> {
        let strategy = &self.strategy;
        let statements = &strategy.statements;
        let ttl = self.stored.claim.ttl;
        let stored = &mut self.stored;

        let read = stored
            .send(Via::AnyConnection, &statements.read, ttl, for_read(stage, deadline))
            .await?;
        let row = decode_row(&read.result)?;
        let state = row.as_ref().map_or(0, |row| version_state(row.version, row.is_held));

        let grant = match Decision::new(row, stored.claim.token) {
            Decision::Insert => match stored.try_grant(&statements.insert, deadline).await? {
                Some(inserted) => {
                    // The first version comes from the server's clock, so it must be read back. The
                    // claim now holds the key, so newer attempts must not overtake this request.
                    let for_holder = deadline.with_priority(Priority::Release);
                    let row = strategy.read(&stored.claim.key, for_holder).await?;
                    let lease = Lease::new(inserted.sent, ttl);
                    row.filter(|row| row.token == Some(stored.claim.token))
                        .map(|row| Grant { fence: row.version, lease })
                }
                None => None,
            },
            Decision::Update(version) => {
                stored.expected = Expected::Version(version);
                stored
                    .try_grant(&statements.update, deadline)
                    .await?
                    .map(|done| grant_of(&done, ttl))
            }
            Decision::Renew(version) => {
                let lease = stored.update_expiry(&statements.renew, ttl, deadline).await?;
                lease.map(|lease| Grant { fence: version, lease })
            }
            Decision::Busy(row) => {
                return Ok(row.into_busy(strategy.subscribe(stage, &stored.claim.key, state)));
            }
        };

        let wake = match grant {
            Some(_) => Wake::never(),
            // The winner of the race has changed the row, so this waiter reads it again at once.
            None => strategy.subscribe(stage, &stored.claim.key, state),
        };
        Ok(granted_or_busy(grant, wake))
    }
}

impl ClaimOps for VersionContender {
    fn claim(&self) -> &Claim {
        &self.stored.claim
    }

    async fn attempt(&mut self, stage: Stage, deadline: Deadline) -> Result<Attempt> {
        self.strategy.client.pool.warm_up();
        let in_doubt = self.stored.outcome.needs_release();
        match self.read_and_write(stage, deadline).await? {
            // The row has changed, possibly by a deletion or a delayed write of this claim. A
            // caller that does not wait would conclude that the key has another holder.
            Attempt::Busy { holder: None, .. } if in_doubt || stage == Stage::Try => {
                Box::pin(self.read_and_write(stage, deadline)).await
            }
            attempt => Ok(attempt),
        }
    }

    async fn resume(&mut self, from: &[Token], deadline: Deadline) -> Result<Resumption> {
        let resumed = self.stored.resume(&self.strategy.statements.resume, from, deadline).await?;
        let Some(resumed) = resumed else { return Ok(Resumption::Gone) };
        Ok(grant_of(&resumed, self.stored.claim.ttl).resumed())
    }

    async fn renew(&mut self, deadline: Deadline) -> Result<Renewal> {
        self.stored.renew(&self.strategy.renewals, &self.strategy.statements.renew, deadline).await
    }

    async fn release(&mut self, deadline: Deadline) -> Result<Released> {
        if !self.stored.outcome.needs_release() {
            return Ok(Released::NotFound);
        }
        let is_confirmed = std::mem::take(&mut self.stored.outcome.is_confirmed);
        self.stored.release(&self.strategy.statements.release, is_confirmed, deadline).await
    }

    async fn linger(&mut self, rest: Duration, deadline: Deadline) -> Result<Option<Released>> {
        self.stored.linger(&self.strategy.statements.linger, rest, deadline).await
    }

    async fn watch(&mut self, deadline: Deadline) -> Result<Watched> {
        let key = &self.stored.claim.key;
        let Some(row) = self.strategy.read(key, deadline).await? else { return Ok(Watched::Free) };
        let wake =
            self.strategy.subscribe(Stage::Wait, key, version_state(row.version, row.is_held));
        Ok(Watched::of(row.into_holder(), wake))
    }
}
