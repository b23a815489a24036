//! Acquires, resumes, renews and releases one claim of the `table` strategy.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::support::{BatchKind, Batched, Pending};
use lockkit_core::{
    Attempt, BootInstant, Claim, ClaimOps, Deadline, Error, Lease, Mode, Released, Renewal, Result,
    Resumption, Stage, Token, Wake, Watched,
};

use super::TableStrategy;
use super::batch::{BatchMember, ExclusiveBatch, Settled};
use super::row::KeyRow;
use crate::common::snapshot::MAX_ROUNDS;
use crate::common::table::INTENT_TTL;
use crate::server::client::Response;
use crate::server::driver::connection::QueryResult;
use crate::server::error::{SqlError, malformed};
use crate::server::format::dialect::Dialect;
use crate::server::format::statement::Statement;
use crate::server::format::table::BatchClaim;
use crate::server::pool::Via;
use crate::server::strategy::for_read;
use crate::server::strategy::row_claim::RowClaim;

/// A grant whose response takes longer than this is repeated. A new row's fencing token is
/// generated before the insert. That token is only known to be the highest if no other claim's row
/// can have been inserted and deleted in between, which takes [`RETENTION`](super::RETENTION). The
/// repeated grant finds the row, and generates its token under the row lock.
const MAX_GRANT_LATENCY: Duration = Duration::from_secs(5);

pub(super) struct TableContender {
    table: Arc<TableStrategy>,
    stored: RowClaim,
    /// Whether the row may contain this claim's intent marker.
    may_have_intent: bool,
    /// Whether the next attempt should find the key free.
    expects_grant: bool,
}

impl TableContender {
    pub(super) fn new(table: Arc<TableStrategy>, claim: Claim) -> Self {
        let stored = RowClaim::new(Arc::clone(&table.client), claim);
        Self { table, stored, may_have_intent: false, expects_grant: false }
    }

    /// Counts a request as pending, if a batch could serve it.
    fn begin_batchable(&self) -> Option<Pending<ExclusiveBatch>> {
        let is_plain = self.stored.claim.mode == Mode::Exclusive && !self.may_have_intent;
        (is_plain && !self.stored.is_row_locked()).then(|| Arc::clone(&self.table.batcher).begin())
    }

    /// Returns `None` if the request must be sent individually.
    async fn send_in_batch(
        &self,
        pending: &Pending<ExclusiveBatch>,
        kind: BatchKind,
        deadline: Deadline,
    ) -> Result<Option<Settled>, SqlError> {
        let RowClaim { claim: Claim { key, .. }, token, label, order, .. } = &self.stored;
        let claim = BatchClaim { key: key.clone(), token: token.clone(), label: label.clone() };
        let member = BatchMember { claim, _order: order.next().await };
        match pending.submit(kind, key, member, deadline).await {
            Batched::Confirmed(settled) => Ok(Some(settled)),
            Batched::Unsettled => Ok(None),
            Batched::Unknown(error) => Err(error),
        }
    }

    /// Makes the claim's first attempt as part of a batch.
    async fn attempt_in_batch(
        &mut self,
        pending: &Pending<ExclusiveBatch>,
        stage: Stage,
        deadline: Deadline,
    ) -> Result<Attempt> {
        let before = self.stored.outcome.begin();
        let kind = BatchKind::Acquire(self.stored.claim.ttl);
        let mut settled = self.send_in_batch(pending, kind, deadline).await;
        // Usually a concurrent batch was granting the key. One more batch then answers all its tries,
        // which would otherwise take a connection each.
        if matches!(settled, Ok(Some(Settled::Skipped))) {
            settled = self.send_in_batch(pending, kind, deadline).await;
        }
        let is_granted = |settled: &Option<_>| matches!(settled, Some(Settled::Granted { .. }));
        self.stored.outcome.finish(before, settled.as_ref().map(is_granted));

        let (granted, row) = match settled? {
            Some(Settled::Granted { fence, sent }) => {
                (self.accept_grant((fence, sent), deadline).await?, None)
            }
            Some(Settled::Refused(row)) => (None, Some(row)),
            // Only the upsert recognizes a record that a failed batch has stored.
            _ => (self.try_grant(false, deadline).await?, None),
        };
        match granted {
            Some(granted) => Ok(granted),
            None => Box::pin(self.read_and_retry(stage, row, deadline)).await,
        }
    }

    /// Sends the acquire statement. Returns `None` if the key is busy. The `first` request of an
    /// attempt may assume that the row exists, and then also returns `None` if it does not.
    async fn try_grant(&mut self, first: bool, deadline: Deadline) -> Result<Option<Attempt>> {
        let table = Arc::clone(&self.table);
        let key = &self.stored.claim.key;
        let mode = self.stored.claim.mode;
        let is_new = first && !self.stored.outcome.needs_release() && !self.may_have_intent;
        let acquire_existing = table.statements.acquire_existing(mode);
        let statement = match acquire_existing {
            Some(faster) if is_new && table.recent.contains(key) => faster,
            _ => table.statements.acquire(mode),
        };
        let Some(grant) = self.send_grant(statement, deadline).await? else {
            return Ok(None);
        };
        if acquire_existing.is_some() {
            table.recent.insert(&self.stored.claim.key);
        }
        self.accept_grant(grant, deadline).await
    }

    /// Repeats a grant that took longer than [`MAX_GRANT_LATENCY`]. Returns `None` if that fails.
    async fn accept_grant(
        &mut self,
        (mut fence, mut sent): (u64, BootInstant),
        deadline: Deadline,
    ) -> Result<Option<Attempt>> {
        let ttl = self.stored.claim.ttl;
        if BootInstant::now().since(sent) > MAX_GRANT_LATENCY {
            let table = Arc::clone(&self.table);
            let row_exists_until = Lease::new(sent, ttl).deadline();
            let statement = table.statements.acquire(self.stored.claim.mode);
            let repeated = Box::pin(self.send_grant(statement, deadline)).await?;
            let Some(repeated) = repeated else { return Ok(None) };
            if BootInstant::now() >= row_exists_until {
                return Err(Error::unavailable(
                    "the grant took most of the TTL, so its fencing token may be stale",
                ));
            }
            (fence, sent) = repeated;
        }
        self.table.sweep_if_due();
        Ok(Some(Attempt::Granted { fence: Some(fence), lease: Lease::new(sent, ttl) }))
    }

    /// Returns the fencing token and the send time, or `None` if `statement` refused the claim.
    async fn send_grant(
        &mut self,
        statement: &Statement,
        deadline: Deadline,
    ) -> Result<Option<(u64, BootInstant)>> {
        let before = self.stored.outcome.begin();
        let response =
            self.stored.send(Via::AnyConnection, statement, self.stored.claim.ttl, deadline).await;
        let response =
            response.inspect_err(|error| self.stored.outcome.finish(before, Err(error)))?;
        let fence = self.table.fence(&response.result);
        self.stored.outcome.finish(before, Ok(!matches!(fence, Ok(None))));
        Ok(fence?.map(|fence| (fence, response.sent)))
    }

    /// Reads the row, and retries the acquire while no claim blocks this one. A row that is `known`
    /// replaces the first read.
    async fn read_and_retry(
        &mut self,
        stage: Stage,
        mut known: Option<KeyRow>,
        deadline: Deadline,
    ) -> Result<Attempt> {
        let table = Arc::clone(&self.table);
        let mode = self.stored.claim.mode;
        let mut wake = None;
        let mut rounds = 0;
        loop {
            if stage == Stage::Wait && wake.is_none() {
                wake = table.listen(&self.stored.claim.key);
            }
            // If this holds now, the read below requests a notification from the holder.
            let notifies = table.notifier.is_up();
            let row = match stage {
                _ if known.is_some() => known.take(),
                Stage::Wait => {
                    table.watch(&self.stored.claim.key, for_read(stage, deadline)).await?
                }
                _ => table.read(&self.stored.claim.key, deadline).await?,
            };
            rounds += 1;
            if let Some(row) = &row {
                let snapshot = row.snapshot();
                if snapshot.blocks(&self.stored.claim.key, mode)? || rounds > MAX_ROUNDS {
                    if snapshot.needs_intent(stage, mode) {
                        self.set_intent(row, deadline).await;
                    }
                    if let (Stage::Wait, Some(state)) = (stage, row.state) {
                        wake = Some(table.long_poll.subscribe(&self.stored.claim.key, state));
                    }
                    let wake = wake.unwrap_or_else(Wake::never).reliable_if(notifies);
                    return Ok(snapshot.busy(mode, wake));
                }
                if let Some(pruned) = row.pruned() {
                    table.rewrite(&self.stored.claim.key, row, &pruned, deadline).await?;
                }
            }
            if let Some(granted) = self.try_grant(false, deadline).await? {
                return Ok(granted);
            }
        }
    }

    /// Blocks new readers with an intent marker, unless a fresh one exists. Errors are ignored:
    /// without the marker, the writer only waits longer.
    async fn set_intent(&mut self, row: &KeyRow, deadline: Deadline) {
        let remaining = u128::try_from(row.closed.saturating_sub(row.now)).unwrap_or(0);
        if remaining > INTENT_TTL.as_micros() / 2 {
            return;
        }
        self.may_have_intent = true;
        let set_intent = &self.table.statements.set_intent;
        let _ = self.stored.send(Via::AnyConnection, set_intent, INTENT_TTL, deadline).await;
    }
}

impl ClaimOps for TableContender {
    fn claim(&self) -> &Claim {
        &self.stored.claim
    }

    async fn attempt(&mut self, stage: Stage, deadline: Deadline) -> Result<Attempt> {
        self.table.client.pool.warm_up();
        let expects_grant = std::mem::take(&mut self.expects_grant);
        let is_new = stage != Stage::Wait && !self.stored.outcome.needs_release();
        let pending = is_new.then(|| self.begin_batchable()).flatten();
        if let Some(pending) = pending.as_ref().filter(|pending| pending.should_batch()) {
            return self.attempt_in_batch(pending, stage, deadline).await;
        }

        // A waiter reads first, to avoid writes while the key is busy. The read does not recognize
        // this claim's own record, so a claim that may already be held skips the read.
        let read_first =
            stage == Stage::Wait && !expects_grant && !self.stored.outcome.may_be_held();
        if !read_first && let Some(granted) = self.try_grant(true, deadline).await? {
            return Ok(granted);
        }
        // Boxed to keep the future small in the uncontended case.
        Box::pin(self.read_and_retry(stage, None, deadline)).await
    }

    fn expect_grant(&mut self) {
        self.expects_grant = true;
    }

    async fn resume(&mut self, from: &[Token], deadline: Deadline) -> Result<Resumption> {
        let resumed = self.stored.resume(&self.table.statements.resume, from, deadline).await?;
        let Some(Response { result, sent, .. }) = resumed else { return Ok(Resumption::Gone) };
        Ok(match self.table.fence(&result)? {
            None => Resumption::Gone,
            fence => Resumption::Resumed { fence, lease: Lease::new(sent, self.stored.claim.ttl) },
        })
    }

    async fn renew(&mut self, deadline: Deadline) -> Result<Renewal> {
        self.stored.renew(&self.table.renewals, &self.table.statements.renew, deadline).await
    }

    async fn release(&mut self, deadline: Deadline) -> Result<Released> {
        let statements = &self.table.statements;
        if self.may_have_intent {
            let clear_intent = &statements.clear_intent;
            self.stored.send(Via::AnyConnection, clear_intent, Duration::ZERO, deadline).await?;
        }
        if !self.stored.outcome.needs_release() {
            return Ok(Released::NotFound);
        }

        let is_confirmed = std::mem::take(&mut self.stored.outcome.is_confirmed);
        let pending = is_confirmed.then(|| self.begin_batchable()).flatten();
        if let Some(pending) = pending.as_ref().filter(|pending| pending.should_batch())
            && self.send_in_batch(pending, BatchKind::Release, deadline).await?.is_some()
        {
            return Ok(Released::Freed);
        }
        self.stored
            .release(statements.release(self.stored.claim.mode), is_confirmed, deadline)
            .await
    }

    async fn linger(&mut self, rest: Duration, deadline: Deadline) -> Result<Option<Released>> {
        self.stored.linger(&self.table.statements.linger, rest, deadline).await
    }

    async fn watch(&mut self, deadline: Deadline) -> Result<Watched> {
        let table = &self.table;
        let key = &self.stored.claim.key;
        let notification = table.listen(key);
        let notifies = table.notifier.is_up();
        let Some(row) = table.watch(key, deadline).await? else { return Ok(Watched::Free) };
        let wake = match row.state {
            Some(state) => table.long_poll.subscribe(key, state),
            None => notification.unwrap_or_else(Wake::never),
        };
        Ok(Watched::of(row.snapshot().holder(), wake.reliable_if(notifies)))
    }
}

impl TableStrategy {
    /// The fencing token of a granted or resumed claim, or `None` if the statement refused it.
    fn fence(&self, result: &QueryResult) -> Result<Option<u64>> {
        match self.client.dialect {
            Dialect::Postgres => {
                let Some(row) = result.rows.first() else { return Ok(None) };
                let fence = row.int(0).map_err(malformed)?;
                Ok(Some(u64::try_from(fence).unwrap_or(0)))
            }
            Dialect::MySql => Ok((result.last_insert_id > 0).then_some(result.last_insert_id)),
        }
    }
}
