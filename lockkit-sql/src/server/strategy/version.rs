//! The `version` strategy on a database server. [`crate::common::version`] describes the algorithm.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use lockkit_core::support::RenewalBatcher;
use lockkit_core::{
    Attempt, Claim, Contender, Deadline, Holder, Key, Lease, Priority, Released, Renewal, Result,
    Resumption, Stage, Token, Wake, Watched, Which,
};

use super::outcome::OutcomeTracker;
use super::renewal::BatchRenewer;
use super::{LockStrategy, for_read};
use crate::common::snapshot::is_selected;
use crate::common::strategy::Strategy;
use crate::common::table::TableName;
use crate::common::version::{Decision, VersionRow, granted_or_busy, required_token};
use crate::server::client::{Client, RequestOrder, Response};
use crate::server::driver::connection::{QueryResult, Row};
use crate::server::error::{SqlError, malformed};
use crate::server::format::dialect::Dialect;
use crate::server::format::hex::{decode_hex, encode_label};
use crate::server::format::long_poll::{VERSION_STATE, version_state};
use crate::server::format::statement::{Statement, Value};
use crate::server::format::version::VersionStatements;
use crate::server::long_poll::LongPoll;
use crate::server::pool::Via;

#[derive(Debug)]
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
            long_poll: LongPoll::new(Arc::clone(&client.connector), table, VERSION_STATE),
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
        let args = [("key", Value::Bytes(key.as_str().as_bytes()))];
        let read = &self.statements.read;
        let response = self.client.execute(read, &args, deadline).await?;
        decode_row(&response.result)
    }
}

fn decode_row(result: &QueryResult) -> Result<Option<VersionRow>> {
    let micros = |n: i64| Duration::from_micros(u64::try_from(n).unwrap_or(0));
    let decode = |row: &Row| {
        let (ends, since, now) = (row.int(2)?, row.int(3)?, row.int(5)?);
        Ok(VersionRow {
            version: row.int(0)?,
            is_held: ends > now,
            token: row.ascii(1)?.parse().ok(),
            label: decode_hex(&row.ascii(4)?),
            held_for: micros(now.saturating_sub(since)),
            expires_in: micros(ends.saturating_sub(now)),
        })
    };
    result.rows.first().map(decode).transpose().map_err(malformed)
}

#[async_trait]
impl LockStrategy for VersionStrategy {
    fn contend(self: Arc<Self>, claim: Claim) -> Box<dyn Contender> {
        Box::new(VersionContender::new(self, claim))
    }

    async fn ping(&self, deadline: Deadline) -> Result<()> {
        let client = &self.client;
        client.execute(&self.statements.probe, &[], deadline).await?;
        Ok(())
    }

    async fn inspect(&self, key: &Key, deadline: Deadline) -> Result<Option<Holder>> {
        Ok(self.read(key, deadline).await?.and_then(VersionRow::into_holder))
    }

    async fn force_release(&self, key: &Key, which: Which, deadline: Deadline) -> Result<bool> {
        let Some(row) = self.read(key, deadline).await? else { return Ok(false) };
        if !row.is_held || !is_selected(which, row.version, row.token) {
            return Ok(false);
        }
        let token = required_token(which).map(|token| token.to_string()).unwrap_or_default();
        let args = [
            ("key", Value::Bytes(key.as_str().as_bytes())),
            ("version", Value::Int(row.version)),
            ("token", Value::Ascii(&token)),
        ];
        let client = &self.client;
        let response = client.execute(&self.statements.force_release, &args, deadline).await?;
        Ok(response.result.affected > 0)
    }

    fn close(&self) {
        self.long_poll.close();
    }
}

#[derive(Debug)]
struct VersionContender {
    strategy: Arc<VersionStrategy>,
    claim: Claim,
    token: String,
    label: String,
    /// The token of the detached claim that this one resumes, or empty.
    resumed_from: String,
    outcome: OutcomeTracker,
    order: RequestOrder,
}

impl VersionContender {
    fn new(strategy: Arc<VersionStrategy>, claim: Claim) -> Self {
        let (token, label) = (claim.token.to_string(), encode_label(claim.label.as_deref()));
        Self {
            strategy,
            claim,
            token,
            label,
            resumed_from: String::new(),
            outcome: OutcomeTracker::default(),
            order: RequestOrder::new(),
        }
    }

    async fn send(
        &self,
        via: Via,
        statement: &Statement,
        (version, time): (i64, Duration),
        deadline: Deadline,
    ) -> Result<Response, SqlError> {
        let args = [
            ("key", Value::Bytes(self.claim.key.as_str().as_bytes())),
            ("token", Value::Ascii(&self.token)),
            ("label", Value::Ascii(&self.label)),
            ("from", Value::Ascii(&self.resumed_from)),
            ("version", Value::Int(version)),
            ("ttl", Value::Int(i64::try_from(time.as_micros()).unwrap_or(i64::MAX))),
        ];
        let client = &self.strategy.client;
        client.execute_in_order(via, statement, &args, deadline, Some(&self.order)).await
    }

    /// Sends a conditional write that grants or resumes the claim. Returns `None` if it affected no row.
    async fn try_grant(
        &mut self,
        statement: &Statement,
        version: i64,
        deadline: Deadline,
    ) -> Result<Option<Response>> {
        let before = self.outcome.begin();
        let ttl = self.claim.ttl;
        let response = self.send(Via::AnyConnection, statement, (version, ttl), deadline).await;
        let held = response.as_ref().map(|response| response.result.affected > 0);
        self.outcome.finish(before, held);
        let held = self.outcome.may_be_held();
        Ok(Some(response?).filter(|_| held))
    }

    /// Reads the row, and writes the claim if the key is free. A busy result has a holder unless
    /// the row changed between the two requests.
    async fn read_and_write(&mut self, stage: Stage, deadline: Deadline) -> Result<Attempt> {
        let strategy = Arc::clone(&self.strategy);
        let statements = &strategy.statements;
        let ttl = self.claim.ttl;
        let read = self
            .send(Via::AnyConnection, &statements.read, (0, ttl), for_read(stage, deadline))
            .await?;
        let row = decode_row(&read.result)?;
        let state = row.as_ref().map_or(0, |row| version_state(row.version, row.is_held));
        let grant = match Decision::new(row, self.claim.token) {
            Decision::Insert => match self.try_grant(&statements.insert, 0, deadline).await? {
                Some(inserted) => {
                    // The first version comes from the server's clock, so it must be read back. The
                    // claim now holds the key, so newer attempts must not overtake this request.
                    let for_holder = deadline.with_priority(Priority::Release);
                    let row = strategy.read(&self.claim.key, for_holder).await?;
                    row.filter(|row| row.token == Some(self.claim.token))
                        .map(|row| (row.version, Lease::new(inserted.sent, ttl)))
                }
                None => None,
            },
            Decision::Update(version) => {
                let updated = self.try_grant(&statements.update, version, deadline).await?;
                updated.map(|updated| (updated.result.number(), Lease::new(updated.sent, ttl)))
            }
            Decision::Renew(version) => {
                let lease = self.update_expiry(&statements.renew, ttl, deadline).await?;
                lease.map(|lease| (version, lease))
            }
            Decision::Busy(row) => {
                return Ok(row.into_busy(strategy.subscribe(stage, &self.claim.key, state)));
            }
        };
        let wake = match grant {
            Some(_) => Wake::never(),
            // The winner of the race has changed the row, so this waiter reads it again at once.
            None => strategy.subscribe(stage, &self.claim.key, state),
        };
        Ok(granted_or_busy(grant, wake))
    }

    /// Returns `None` if the claim is no longer held.
    async fn update_expiry(
        &self,
        statement: &Statement,
        time: Duration,
        deadline: Deadline,
    ) -> Result<Option<Lease>> {
        let client = &self.strategy.client;
        let send = |via, deadline| self.send(via, statement, (0, time), deadline);
        let response = client.update_claim(deadline, send).await?;
        Ok(response.map(|response| Lease::new(response.sent, time)))
    }
}

#[async_trait]
impl Contender for VersionContender {
    async fn attempt(&mut self, stage: Stage, timeout: Duration) -> Result<Attempt> {
        let deadline = Deadline::for_claim(&self.claim, timeout);
        self.strategy.client.pool.warm_up();
        let in_doubt = self.outcome.needs_release();
        match self.read_and_write(stage, deadline).await? {
            // The row has changed, possibly by a deletion or a delayed write of this claim. A
            // caller that does not wait would conclude that the key has another holder.
            Attempt::Busy { holder: None, .. } if in_doubt || stage == Stage::Try => {
                Box::pin(self.read_and_write(stage, deadline)).await
            }
            attempt => Ok(attempt),
        }
    }

    async fn resume(&mut self, from: &[Token], timeout: Duration) -> Result<Resumption> {
        let deadline = Deadline::for_claim(&self.claim, timeout);
        let Some(from) = from.first() else { return Ok(Resumption::Gone) };
        self.resumed_from = from.to_string();
        let strategy = Arc::clone(&self.strategy);
        strategy.client.pool.warm_up();
        Ok(match self.try_grant(&strategy.statements.resume, 0, deadline).await? {
            Some(Response { result, sent }) => Resumption::Resumed {
                fence: u64::try_from(result.number()).ok(),
                lease: Lease::new(sent, self.claim.ttl),
            },
            None => Resumption::Gone,
        })
    }

    async fn renew(&mut self, timeout: Duration) -> Result<Renewal> {
        let deadline = Deadline::for_claim(&self.claim, timeout).with_priority(Priority::Renewal);
        self.outcome.is_confirmed = false;
        let (this, ttl) = (&*self, self.claim.ttl);
        let individually = |_| async move {
            let lease = this.update_expiry(&this.strategy.statements.renew, ttl, deadline).await?;
            Ok(lease.map_or(Renewal::Gone, Renewal::Extended))
        };
        let id = (self.claim.key.clone(), self.claim.token);
        let renewal = self.strategy.renewals.renew(id, ttl, timeout, individually).await?;
        self.outcome.is_confirmed = matches!(renewal, Renewal::Extended(_));
        Ok(renewal)
    }

    async fn release(&mut self, timeout: Duration) -> Result<Released> {
        let deadline = Deadline::for_claim(&self.claim, timeout).with_priority(Priority::Release);
        if !self.outcome.needs_release() {
            return Ok(Released::NotFound);
        }
        let is_confirmed = std::mem::take(&mut self.outcome.is_confirmed);
        let release = &self.strategy.statements.release;
        let unused = (0, Duration::ZERO);
        let send = |via, deadline| self.send(via, release, unused, deadline);
        self.strategy.client.release_claim(is_confirmed, deadline, send).await
    }

    async fn linger(&mut self, rest: Duration, timeout: Duration) -> Result<Option<Released>> {
        let deadline = Deadline::for_claim(&self.claim, timeout).with_priority(Priority::Renewal);
        let held =
            self.update_expiry(&self.strategy.statements.linger, rest, deadline).await?.is_some();
        Ok(Some(if held { Released::Freed } else { Released::NotFound }))
    }

    async fn watch(&mut self, timeout: Duration) -> Result<Watched> {
        let deadline = for_read(Stage::Wait, Deadline::for_claim(&self.claim, timeout));
        let key = &self.claim.key;
        let Some(row) = self.strategy.read(key, deadline).await? else { return Ok(Watched::Free) };
        let wake =
            self.strategy.subscribe(Stage::Wait, key, version_state(row.version, row.is_held));
        Ok(Watched::of(row.into_holder(), wake))
    }
}
