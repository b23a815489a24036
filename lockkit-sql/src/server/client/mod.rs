//! Connections to the server, and the rules for sending and retrying statements.

mod abandoned;
pub(crate) mod candidate;
pub(crate) mod checkout;
pub(crate) mod confirmation;
pub(crate) mod connection;
pub(crate) mod connector;
pub(crate) mod demotion;
pub(crate) mod deployment;
mod hosts;
mod idle;
mod in_flight;
mod liveness;
mod mysql;
mod passfile;
pub(crate) mod pool;
mod postgres;
mod refusal;
pub(crate) mod survey;
pub(crate) mod tls;
#[cfg(test)]
mod url_properties;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use lockkit_core::support::{CallerRuntime, Outcome, jitter};
use lockkit_core::{BootInstant, Error, Result};
use tokio::sync::Mutex;

use self::checkout::PooledConnection;
use self::connection::{QueryResult, Request};
use self::connector::Connector;
use self::pool::Pool;
use crate::server::error::{Code, SqlError, SqlErrorExt, response_timeout};
use crate::server::format::dialect::Dialect;
use crate::server::format::statement::{Bindings, Statement};

/// The connections that all claims of one client share.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) dialect: Dialect,
    pub(crate) connector: Arc<Connector>,
    /// Serves acquire attempts, releases and reads.
    pub(crate) requests: Pool,
    /// Serves expiry updates, which must not queue behind acquire attempts. If it has no connection,
    /// they borrow an idle one from `requests`.
    pub(crate) renewals: Pool,
    /// The statements that create the table, or `None` with `migrate=false`.
    schema: Option<Vec<String>>,
    last_sweep: AtomicU64,
}

const RENEWAL_CONNECTIONS: usize = 2;

/// The minimum interval between a client's sweeps. A sweep deletes unused rows from the lock table.
const SWEEP_INTERVAL: Duration = Duration::from_secs(15);

/// Serializes the requests of one claim, so that a release cannot overtake a cancelled acquire
/// attempt.
#[derive(Debug)]
pub(crate) struct RequestOrder {
    mutex: Arc<Mutex<()>>,
    runtime: CallerRuntime,
}

impl RequestOrder {
    /// Must be called in the runtime that creates the claim.
    pub(crate) fn new() -> Self {
        Self { mutex: Arc::default(), runtime: CallerRuntime::current() }
    }
}

/// The result of a request, and the instant just before the request was sent.
#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) result: QueryResult,
    pub(crate) sent: BootInstant,
}

impl Client {
    pub(crate) fn new(connector: Connector, pool_size: usize, schema: Option<Vec<String>>) -> Self {
        let (dialect, connector) = (connector.dialect, Arc::new(connector));
        let requests = Pool::new(Arc::clone(&connector), pool_size).use_caller_runtimes();
        let renewals = Pool::new(Arc::clone(&connector), RENEWAL_CONNECTIONS).for_renewals();
        Self { dialect, connector, requests, renewals, schema, last_sweep: AtomicU64::new(0) }
    }

    /// Like [`execute_in_order`](Self::execute_in_order), for a statement that need not wait for a
    /// claim's earlier requests. This method enforces a response timeout, because `lockkit-core`
    /// does not apply one to every caller and a half-open connection would never respond.
    pub(crate) async fn execute(
        &self,
        pool: &Pool,
        statement: &Statement,
        args: Bindings<'_>,
        timeout: Duration,
    ) -> Result<Response, SqlError> {
        let limit = timeout.max(MIN_RESPONSE_TIMEOUT);
        let request = self.execute_in_order(pool, statement, args, timeout, None);
        let address = self.connector.address();
        let timed_out = |_| Err(response_timeout(address, limit));
        tokio::time::timeout(limit, request).await.unwrap_or_else(timed_out)
    }

    /// Sends a statement, and retries failures that had no effect: on another connection if the
    /// statement was not sent, after a delay if the error is transient, or after creating the table
    /// if that is missing. `timeout` bounds the delays and the wait for a pooled connection.
    ///
    /// # Errors
    /// The last error. Any class other than `Unavailable` means that the statement had no effect.
    ///
    /// # Cancel safety
    /// Once polled, the statement may take effect. Later requests with the same `order` wait for
    /// it, even if this future is dropped.
    pub(crate) fn execute_in_order<'a>(
        &'a self,
        pool: &'a Pool,
        statement: &'a Statement,
        args: Bindings<'a>,
        timeout: Duration,
        order: Option<&'a RequestOrder>,
    ) -> impl Future<Output = Result<Response, SqlError>> {
        self.send(pool, Request::Statement(statement, args), timeout, order, true)
    }

    /// Like [`execute_in_order`](Self::execute_in_order) without an order, but a missing table is
    /// returned as an error. Held locks never occupy the connections that it uses. If none can be
    /// opened, it borrows a renewal connection, so that a holder can record its job for as long as
    /// it can renew its lock.
    pub(crate) async fn execute_on_other_table(
        &self,
        request: Request<'_>,
        timeout: Duration,
    ) -> Result<QueryResult, SqlError> {
        Ok(self.send(&self.requests, request, timeout, None, false).await?.result)
    }

    async fn send(
        &self,
        pool: &Pool,
        request: Request<'_>,
        timeout: Duration,
        order: Option<&RequestOrder>,
        uses_lock_table: bool,
    ) -> Result<Response, SqlError> {
        let deadline = Instant::now() + timeout;
        let mut delay = MIN_RETRY_DELAY;
        let (mut reconnected, mut created) = (0, false);
        // The requests of a holder may use any open connection. A sweep has no `order`.
        let spare = if std::ptr::eq(pool, &self.renewals) && order.is_some() {
            Some(&self.requests)
        } else {
            (!uses_lock_table).then_some(&self.renewals)
        };
        loop {
            let order_guard = match order {
                Some(order) => Some(Arc::clone(&order.mutex).lock_owned().await),
                None => None,
            };
            let runtime = order.map(|order| &order.runtime);
            // A caller that disables retries with a tiny timeout still needs time to get a
            // connection.
            let min_wait = if order.is_none() { MIN_POOL_WAIT } else { Duration::ZERO };
            let limit = deadline.max(Instant::now() + min_wait);
            let mut conn = match spare {
                // Boxed to keep the future small in the common case.
                Some(spare) => Box::pin(pool.acquire_or_borrow(spare, limit)).await?,
                None => pool.acquire(limit, runtime).await?,
            };
            conn.keep_if_late = spare.is_some();
            let sent = BootInstant::now();
            let error = match conn.send(request, order_guard).await {
                Ok(result) => return Ok(Response { result, sent }),
                Err(error) => error,
            };
            match (error.outcome, error.code) {
                (_, Some(Code::MissingTable)) if uses_lock_table && !created => {
                    created = true;
                    let Some(schema) = &self.schema else { return Err(not_migrated(error)) };
                    Box::pin(create_table(&mut conn, schema)).await?;
                    if self.dialect == Dialect::Postgres {
                        // Another client may have created the table in a different PostgreSQL
                        // schema at the same time, so repeat the check that warns about duplicates.
                        Box::pin(self.connector.verify(&mut conn, self.connector.is_pooled()))
                            .await?;
                    }
                }
                (Outcome::NotSent, _) if reconnected < MAX_RECONNECTS => reconnected += 1,
                _ if error.is_transient() && Instant::now() + delay < deadline => {
                    drop(conn);
                    tokio::time::sleep(jitter(delay)).await;
                    delay = (delay * 2).min(MAX_RETRY_DELAY);
                }
                _ => return Err(error),
            }
        }
    }

    /// Calls `send` with a timeout. `send` must update a claim using the
    /// [`renewals`](Self::renewals) pool. Returns `None` if the claim no longer exists.
    ///
    /// An idle connection may still be connected to a former primary that never stored the claim,
    /// so an update that matches no row is repeated once on a new connection.
    ///
    /// # Errors
    /// Only if the first request fails. If the retry fails, the result is `None`, because an error
    /// would hide that the first request did not find the claim.
    ///
    /// # Cancel safety
    /// As [`execute_in_order`](Self::execute_in_order).
    pub(crate) async fn update_claim<F: Future<Output = Result<Response>>>(
        &self,
        timeout: Duration,
        send: impl Fn(Duration) -> F,
    ) -> Result<Option<Response>> {
        let start = Instant::now();
        let first = send(timeout).await?;
        if first.result.affected > 0 {
            return Ok(Some(first));
        }
        // The retry must finish before the caller times out, or the first result would be lost.
        let limit = timeout.saturating_sub(start.elapsed()) / 4 * 3;
        let deadline = Instant::now() + limit;
        let retry = async {
            if !self.renewals.reconnect().await {
                return None;
            }
            send(deadline.saturating_duration_since(Instant::now())).await.ok()
        };
        let second = Box::pin(tokio::time::timeout(limit, retry)).await;
        Ok(second.ok().flatten().filter(|second| second.result.affected > 0))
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
        self.requests.close();
        self.renewals.close();
    }
}

/// The minimum time that [`Client::execute`] waits for a response.
const MIN_RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The minimum time that [`Client::execute`] waits for a pooled connection.
const MIN_POOL_WAIT: Duration = Duration::from_millis(500);

/// The bounds of the backoff after a transient error.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(1);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(50);

/// How many times one request is retried on another connection.
const MAX_RECONNECTS: u32 = 2;

/// Runs the statements of `schema` in reverse, so that the table is created after its sequence.
/// Clients assume that the schema is complete if the table exists, and this order keeps that true
/// even if creation is interrupted.
async fn create_table(conn: &mut PooledConnection, schema: &[String]) -> Result<(), SqlError> {
    for part in schema.iter().rev() {
        match conn.send(Request::Text(part), None).await {
            // PostgreSQL fails one of two concurrent creations despite `IF NOT EXISTS`.
            Err(error) if error.code == Some(Code::AlreadyExists) => {}
            other => drop(other?),
        }
    }
    Ok(())
}

fn not_migrated(cause: SqlError) -> SqlError {
    let error = SqlError::configuration(
        "the lock table does not exist, and `migrate=false` forbids creating it; create it with \
         the SQL from `lockkit_sql::postgres_schema` or `lockkit_sql::mysql_schema`",
    );
    match cause.into() {
        Error::Configuration(failure) => error.with_source(failure),
        _ => error,
    }
}
