//! The rules for sending and retrying statements.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::{Either, select};
use lockkit_core::support::{Outcome, jitter};
use lockkit_core::{BootInstant, Deadline, Error, Result};
use tokio::sync::Mutex;

use crate::server::deployment::user_schemas::creation_guard;
use crate::server::driver::connection::{QueryResult, Request};
use crate::server::driver::probe::Queryable;
use crate::server::error::{
    Code, SqlError, SqlErrorExt, repeat_changed_nothing, response_timeout, row_locked,
    table_withheld,
};
use crate::server::format::dialect::Dialect;
use crate::server::format::statement::{Bindings, Statement};
use crate::server::hosts::connector::{Connector, unmet};
use crate::server::locked_rows::{LockedRows, RowWrite};
use crate::server::pool::{Limits, OrderGuard, Pool, PooledConnection, Via};

/// The connections that all claims of one client share.
pub(crate) struct Client {
    pub(crate) dialect: Dialect,
    pub(crate) connector: Arc<Connector>,
    pub(crate) pool: Pool,
    pub(crate) locked_rows: LockedRows,
    /// The statements that create the table, or `None` with `migrate=false`.
    schema: Option<Vec<String>>,
    last_sweep: AtomicU64,
    /// Whether the client has ever held a lock.
    has_held: AtomicBool,
}

/// How many connections holders may use beyond `pool`.
const RESERVED_CONNECTIONS: usize = 2;

/// The minimum interval between a client's sweeps. A sweep deletes unused rows from the lock table.
const SWEEP_INTERVAL: Duration = Duration::from_secs(15);

/// Serializes the requests of one claim, so that a release cannot overtake a cancelled acquire
/// attempt.
#[derive(Debug)]
pub(crate) struct RequestOrder(Arc<Mutex<()>>);

impl RequestOrder {
    pub(crate) fn new() -> Self {
        Self(Arc::default())
    }

    /// Waits for the claim's earlier requests. Later ones wait until the guard is dropped.
    ///
    /// # Cancel safety
    /// Cancel-safe.
    pub(crate) async fn next(&self) -> OrderGuard {
        Arc::clone(&self.0).lock_owned().await
    }
}

/// Which failures of a statement are retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Retry {
    All,
    /// All except conflicts.
    Once,
    /// All except a missing table.
    OnOtherTable,
}

/// The result of a request, and the instant just before the request was sent.
#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) result: QueryResult,
    pub(crate) sent: BootInstant,
    /// Whether an earlier copy of the request may have taken effect.
    pub(crate) is_repeat: bool,
}

impl Client {
    pub(crate) fn new(connector: Connector, pool_size: usize, schema: Option<Vec<String>>) -> Self {
        let dialect = connector.dialect;
        let connector = Arc::new(connector);
        let limits = Limits { shared: pool_size, reserved: RESERVED_CONNECTIONS, pins: false };
        let pool = Pool::new(Arc::clone(&connector), limits);
        let last_sweep = AtomicU64::new(0);
        let has_held = AtomicBool::new(false);
        let locked_rows = LockedRows::default();
        Self { dialect, connector, pool, locked_rows, schema, last_sweep, has_held }
    }

    pub(crate) fn record_holder(&self) {
        self.has_held.store(true, Ordering::Relaxed);
    }

    /// Whether the client has ever held a lock.
    pub(crate) fn has_held(&self) -> bool {
        self.has_held.load(Ordering::Relaxed)
    }

    /// Waits for the client's first checks, and repeats those that have found a refusal. `connect`
    /// is awaited if the server has yet to be checked, and must open a connection.
    ///
    /// # Errors
    /// If the client must not grant locks, or cannot reach the server.
    pub(crate) async fn approve(
        &self,
        connect: impl Future<Output = Result<PooledConnection>>,
        deadline: Deadline,
    ) -> Result<()> {
        let latest = &self.connector.latest_check;
        let first_check = async {
            // Another connection's check may end first, or this connection may skip its own.
            if let Either::Right((connected, ended)) =
                select(pin!(latest.ended()), pin!(connect)).await
            {
                drop(connected?);
                ended.await;
            }
            Ok::<_, Error>(())
        };
        self.within(deadline, first_check).await?;

        if latest.check_refusals(&self.connector.core).is_err() && latest.begin_repeat() {
            let repeat =
                async { self.connector.check(&mut self.pool.acquire(deadline).await?).await };
            latest.record(&self.within(deadline, repeat).await?);
        }

        self.connector.compare_hosts(deadline).await;
        self.connector.check_refusals()
    }

    /// Waits until the pool has a connection.
    pub(crate) async fn connect(&self, deadline: Deadline) -> Result<PooledConnection> {
        Ok(self.pool.acquire(deadline).await?)
    }

    /// The deadline of work that has no deadline of its own.
    pub(crate) fn background_deadline(&self) -> Deadline {
        self.connector.core.background_deadline()
    }

    /// Awaits `request` until `deadline`, and then fails with an error that names the server.
    pub(crate) async fn within<T, E: From<SqlError>>(
        &self,
        deadline: Deadline,
        request: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let timed_out = |_| response_timeout(self.connector.address(), deadline.timeout());
        deadline.limit(request).await.map_err(timed_out)?
    }

    /// Like [`execute_in_order`](Self::execute_in_order), for a statement that need not wait for a
    /// claim's earlier requests. This method enforces the deadline, because `lockkit-core` does not
    /// apply one to every caller.
    pub(crate) async fn execute(
        &self,
        statement: &Statement,
        args: Bindings<'_>,
        deadline: Deadline,
    ) -> Result<Response, SqlError> {
        let request = self.execute_in_order(Via::AnyConnection, statement, args, deadline, None);
        self.within(deadline, request).await
    }

    /// Like [`execute`](Self::execute), but a conflict is not retried.
    pub(crate) async fn execute_once(
        &self,
        statement: &Statement,
        args: Bindings<'_>,
        deadline: Deadline,
    ) -> Result<Response, SqlError> {
        let request = Request::Statement(statement, args);
        let response =
            self.send_with_retries(Via::AnyConnection, request, deadline, None, Retry::Once);
        self.within(deadline, response).await
    }

    /// Sends a statement, and retries it: on another connection if the server has declined it or closed
    /// the connection, after a delay if the error is transient, or after creating the table if that is
    /// missing. `deadline` bounds the wait for a pooled connection, and `op_timeout` the retries.
    ///
    /// # Errors
    /// The last error. Any class other than `Unavailable` means that the statement had no effect.
    ///
    /// # Cancel safety
    /// Once polled, the statement may take effect. Later requests with the same `order` wait for
    /// it, even if this future is dropped.
    pub(crate) fn execute_in_order<'a>(
        &'a self,
        via: Via,
        statement: &'a Statement,
        args: Bindings<'a>,
        deadline: Deadline,
        order: Option<&'a RequestOrder>,
    ) -> impl Future<Output = Result<Response, SqlError>> {
        let request = Request::Statement(statement, args);
        self.send_with_retries(via, request, deadline, order, Retry::All)
    }

    /// Like [`execute_in_order`](Self::execute_in_order) without an order, but a missing table is
    /// returned as an error. Held locks never occupy the connections that it uses, so a holder can
    /// record its job for as long as it can renew its lock.
    pub(crate) async fn execute_on_other_table(
        &self,
        request: Request<'_>,
        deadline: Deadline,
    ) -> Result<QueryResult, SqlError> {
        let via = Via::AnyConnection;
        Ok(self.send_with_retries(via, request, deadline, None, Retry::OnOtherTable).await?.result)
    }

    /// Sends `sql` with [`execute_on_other_table`](Self::execute_on_other_table), and enforces the
    /// deadline.
    pub(crate) async fn query(
        &self,
        sql: &str,
        deadline: Deadline,
    ) -> Result<QueryResult, SqlError> {
        self.within(deadline, self.execute_on_other_table(Request::Text(sql), deadline)).await
    }

    async fn send_with_retries(
        &self,
        via: Via,
        request: Request<'_>,
        deadline: Deadline,
        order: Option<&RequestOrder>,
        retry: Retry,
    ) -> Result<Response, SqlError> {
        let uses_lock_table = retry != Retry::OnOtherTable;
        let retry_for = if retry == Retry::Once { Duration::ZERO } else { deadline.op_timeout() };
        let retries = deadline.at_most(retry_for);
        let mut delay = MIN_RETRY_DELAY;
        let mut reconnected = 0;
        let mut created = false;
        // A session that has ended may have committed the statement first.
        let mut is_repeat = false;
        loop {
            let needs_effect = is_repeat && !request.is_idempotent();
            let order_guard = match order {
                Some(order) => Some(order.next().await),
                None => None,
            };
            let (mut conn, write) = match self.connection_for(via, request, deadline).await {
                Err(error) if needs_effect => return Err(in_doubt(error)),
                Err(error) if is_repeat && error.code == Some(Code::PoolBusy) => {
                    return Err(error.with_code(None));
                }
                conn => conn?,
            };
            let sent = BootInstant::now();
            let error = match conn.send_on_row(request, order_guard, write).await {
                Ok(result) if needs_effect && result.affected == 0 => {
                    return Err(repeat_changed_nothing(self.connector.address()));
                }
                Ok(result) => return Ok(Response { result, sent, is_repeat }),
                Err(error) => error,
            };
            match (error.outcome, error.code) {
                (_, Some(Code::MissingTable)) if uses_lock_table && !created => {
                    created = true;
                    let Some(schema) = &self.schema else {
                        return Err(not_migrated(self.dialect, error));
                    };
                    if self.connector.core.is_read_only() {
                        return Ok(Response { result: QueryResult::default(), sent, is_repeat });
                    }
                    Box::pin(self.create_table(&mut conn, schema, deadline)).await?;
                }
                (Outcome::NotSent, code) if reconnected < MAX_RECONNECTS => {
                    reconnected += 1;
                    is_repeat |= code.is_none();
                }
                _ if error.is_transient() && delay < retries.remaining() => {
                    drop(conn);
                    tokio::time::sleep(jitter(delay)).await;
                    delay = (delay * 2).min(MAX_RETRY_DELAY);
                }
                _ if needs_effect => return Err(in_doubt(error)),
                _ => return Err(error),
            }
        }
    }

    /// Returns a connection for `request`, once the row that it writes may occupy one more.
    async fn connection_for(
        &self,
        via: Via,
        request: Request<'_>,
        deadline: Deadline,
    ) -> Result<(PooledConnection, Option<RowWrite>), SqlError> {
        let rows = &self.locked_rows;
        let row = request.written_key().map(|key| rows.id(key));
        loop {
            if let Some(row) = row
                && !rows.wait(row, deadline).await
            {
                return Err(row_locked(self.connector.address()));
            }
            let conn = self.pool.acquire_via(via, deadline.timeout(), deadline).await?;
            let Some(row) = row else { return Ok((conn, None)) };
            // The row may have stalled during the wait for the connection.
            if let Some(write) = rows.begin(row, request.needs_confirmation(), deadline) {
                return Ok((conn, Some(write)));
            }
        }
    }

    /// Creates the lock table, unless the client must not grant locks.
    async fn create_table(
        &self,
        conn: &mut PooledConnection,
        schema: &[String],
        deadline: Deadline,
    ) -> Result<(), SqlError> {
        let connector = &self.connector;
        let check_refusals = || connector.check_refusals().map_err(|error| table_withheld(&error));
        connector.latest_check.ended().await;
        connector.compare_hosts(deadline).await;
        check_refusals()?;

        if connector.latest_check.may_split_table() {
            let parts: Vec<_> = schema.iter().rev().map(String::as_str).collect();
            let text = format!("{}; {}", creation_guard(connector.table()), parts.join("; "));
            match conn.query(&text).await {
                Ok(_) => return Ok(()),
                Err(error) if error.outcome != Outcome::Rejected || error.is_transient() => {
                    return Err(error);
                }
                // Unless the check finds another table, the statements below report the cause.
                Err(_) => {
                    let report = connector.check(conn).await?;
                    connector.latest_check.record(&report);
                    report.publish(&connector.core).map_err(|error| unmet(&error))?;
                    check_refusals()?;
                }
            }
        }

        run_schema(conn, schema).await?;
        if self.dialect == Dialect::Postgres {
            // Another client may have created the table in a different PostgreSQL schema at the same
            // time, so repeat the check for duplicates.
            connector.verify(conn, connector.is_pooled()).await?;
        }
        check_refusals()
    }

    /// Whether the caller should delete unused rows now. Returns `true` at most once per
    /// [`SWEEP_INTERVAL`].
    pub(crate) fn sweep_is_due(&self) -> bool {
        let now = BootInstant::now().as_nanos();
        let last = self.last_sweep.load(Ordering::Relaxed);
        let interval = u64::try_from(SWEEP_INTERVAL.as_nanos()).unwrap_or(u64::MAX);
        (last == 0 || now.saturating_sub(last) >= interval)
            && self
                .last_sweep
                .compare_exchange(last, now, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
    }

    pub(crate) fn close(&self) {
        self.pool.close();
    }
}

/// The bounds of the backoff after a transient error.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(1);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(50);

/// How many times one request is retried on another connection.
const MAX_RECONNECTS: u32 = 2;

/// Removes from the `error` of a repeat whatever says that the request had no effect.
fn in_doubt(error: SqlError) -> SqlError {
    error.with_outcome(Outcome::Unknown).with_code(None)
}

/// Runs the statements of `schema` in reverse, so that the table is created after its sequence.
/// Clients assume that the schema is complete if the table exists, and this order keeps that true
/// even if creation is interrupted.
async fn run_schema(conn: &mut PooledConnection, schema: &[String]) -> Result<(), SqlError> {
    for part in schema.iter().rev() {
        match conn.query(part).await {
            // PostgreSQL fails one of two concurrent creations despite `IF NOT EXISTS`.
            Err(error) if error.code == Some(Code::AlreadyExists) => {}
            other => drop(other?),
        }
    }
    Ok(())
}

fn not_migrated(dialect: Dialect, cause: SqlError) -> SqlError {
    let error = SqlError::configuration(format!(
        "the lock table does not exist, and `migrate=false` forbids creating it; create it with \
         the SQL that `lockkit schema {}` prints",
        dialect.name()
    ));
    match cause.into() {
        Error::Configuration(failure) => error.with_source(failure),
        _ => error,
    }
}
