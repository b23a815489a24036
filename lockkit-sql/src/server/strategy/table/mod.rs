//! The `table` strategy: one row per key, granted by an atomic upsert.
//!
//! The row contains all claims of its key, so every operation in every mode is one statement on one
//! row. A released row is kept briefly, to keep fencing tokens in order. A periodic cleanup, the
//! *sweep*, then deletes it.
//!
//! No transaction stays open between statements, because a paused client would keep its row locks.

mod batch;
mod contender;
mod recent;
mod row;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use lockkit_core::support::{Batcher, RenewalBatcher};
use lockkit_core::{
    Claim, ClaimOps, Contender, Deadline, Holder, Key, Priority, Result, Wake, Which,
};

use self::batch::ExclusiveBatch;
use self::contender::TableContender;
use self::recent::RecentKeys;
use self::row::{KEY_COLUMN, KeyRow, RowUpdate};
use super::renewal::BatchRenewer;
use super::{LockStrategy, read_holders};
use crate::common::snapshot::is_selected;
use crate::common::strategy::Strategy;
use crate::common::table::TableName;
use crate::server::client::Client;
use crate::server::driver::connection::Row;
use crate::server::error::malformed;
use crate::server::format::dialect::Dialect;
use crate::server::format::long_poll::TABLE_STATE;
use crate::server::format::read_many::ReadMany;
use crate::server::format::statement::{Statement, Value, bind_key};
use crate::server::format::table::mysql::delete_expired;
use crate::server::format::table::{TableStatements, read_many};
use crate::server::long_poll::LongPoll;
use crate::server::notify::Notifier;

/// How long a row is kept after its last grant.
const RETENTION: Duration = Duration::from_secs(10);

/// How long releases send notifications after a waiter has requested them.
/// Other releases send none, because `NOTIFY` serializes commits.
const WATCH_TTL: Duration = Duration::from_secs(60);

pub(crate) struct TableStrategy {
    client: Arc<Client>,
    statements: TableStatements,
    read_many: ReadMany,
    batcher: Arc<Batcher<ExclusiveBatch>>,
    renewals: RenewalBatcher<BatchRenewer>,
    notifier: Notifier,
    long_poll: LongPoll,
    recent: RecentKeys,
}

impl TableStrategy {
    pub(crate) fn new(client: Arc<Client>, table: &TableName) -> Self {
        let renewer = BatchRenewer::new(Arc::clone(&client), Strategy::Table, table);
        let core = &client.connector.core;
        let batch = ExclusiveBatch::new(Arc::clone(&client), table);
        Self {
            batcher: core.batcher(batch),
            statements: TableStatements::new(client.dialect, table),
            read_many: read_many(client.dialect, table),
            renewals: core.renewal_batcher(renewer),
            long_poll: LongPoll::new(Arc::clone(&client.connector), TABLE_STATE),
            client,
            notifier: Notifier::new(table.as_str()),
            recent: RecentKeys::new(RETENTION),
        }
    }

    async fn read(&self, key: &Key, deadline: Deadline) -> Result<Option<KeyRow>> {
        self.query_row(&self.statements.read, key, Duration::ZERO, deadline).await
    }

    /// Reads the row for a waiter, and requests release notifications if the key is held.
    async fn watch(&self, key: &Key, deadline: Deadline) -> Result<Option<KeyRow>> {
        let row = self.read(key, deadline).await?;
        if self.notifier.is_up() && row.as_ref().is_some_and(|row| row.needs_watch(WATCH_TTL / 2)) {
            return self.query_row(&self.statements.watch, key, WATCH_TTL, deadline).await;
        }
        Ok(row)
    }

    async fn query_row(
        &self,
        statement: &Statement,
        key: &Key,
        time: Duration,
        deadline: Deadline,
    ) -> Result<Option<KeyRow>> {
        let time = i64::try_from(time.as_micros()).unwrap_or(i64::MAX);
        let args = [bind_key(key), ("ttl", Value::Int(time))];
        let response = self.client.execute(statement, &args, deadline).await?;
        response.result.rows.first().map(KeyRow::read).transpose().map_err(malformed)
    }

    /// Replaces the claims of `key` if they still equal those in `expected`. Returns whether it
    /// did.
    async fn rewrite(
        &self,
        key: &Key,
        expected: &KeyRow,
        new: &RowUpdate,
        deadline: Deadline,
    ) -> Result<bool> {
        let args = [
            bind_key(key),
            ("old", Value::Ascii(&expected.claims)),
            ("claims", Value::Ascii(&new.claims)),
            ("ends", Value::Int(new.ends)),
        ];
        let rewrite = &self.statements.rewrite;
        let response = self.client.execute(rewrite, &args, deadline).await?;
        Ok(response.result.affected > 0)
    }

    /// Subscribes to releases of `key` in PostgreSQL. A MySQL waiter subscribes after its read.
    fn listen(&self, key: &Key) -> Option<Wake> {
        (self.client.dialect == Dialect::Postgres)
            .then(|| self.notifier.subscribe(&self.client, key))
    }

    /// Deletes unused rows in the background, ignoring errors.
    fn sweep_if_due(self: &Arc<Self>) {
        if self.client.sweep_is_due() {
            let table = Arc::clone(self);
            // Requests are polled in the background runtime's context, so the task runs there.
            tokio::spawn(async move {
                let all = async { while matches!(table.sweep().await, Ok(1..)) {} };
                let _ = table.client.background_deadline().limit(all).await;
            });
        }
    }

    /// Deletes one batch of unused rows, and returns their number.
    async fn sweep(&self) -> Result<u64> {
        let time = i64::try_from(RETENTION.as_micros()).unwrap_or(i64::MAX);
        let client = &self.client;
        let args = [("ttl", Value::Int(time))];
        let deadline = client.background_deadline().with_priority(Priority::Poll);
        let swept = client.execute(&self.statements.sweep, &args, deadline).await?;
        match client.dialect {
            Dialect::Postgres => Ok(swept.result.affected),
            Dialect::MySql => {
                let names = swept.result.rows.iter().map(|row| row.ascii(0));
                let names = names.collect::<Result<Vec<_>, _>>().map_err(malformed)?;
                if names.is_empty() {
                    return Ok(0);
                }
                let delete = delete_expired(client.connector.table().as_str(), &names, time);
                Ok(client.execute_once(&delete, &[], deadline).await?.result.affected)
            }
        }
    }
}

impl LockStrategy for TableStrategy {
    fn contend(self: Arc<Self>, claim: Claim) -> Box<dyn Contender> {
        TableContender::new(self, claim).into_contender()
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
        Box::pin(async move {
            Ok(self.read(key, deadline).await?.and_then(|row| row.snapshot().holder()))
        })
    }

    fn holders<'a>(
        &'a self,
        keys: &'a [Key],
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Vec<Option<Holder>>>> {
        let decode = |row: &Row| Ok(KeyRow::read(row)?.snapshot().holder());
        Box::pin(read_holders(&self.client, (&self.read_many, KEY_COLUMN), keys, deadline, decode))
    }

    fn force_release<'a>(
        &'a self,
        key: &'a Key,
        which: Which,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            loop {
                let Some(row) = self.read(key, deadline).await? else { return Ok(false) };
                let (update, found) = row.without(|fence, token| is_selected(which, fence, token));
                if !found || self.rewrite(key, &row, &update, deadline).await? {
                    return Ok(found);
                }
            }
        })
    }

    fn close(&self) {
        self.long_poll.close();
        self.notifier.close();
    }
}
