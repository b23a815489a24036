//! A connection pool.
//!
//! `sqlx::Pool` does not fit, for four reasons:
//!
//! - It pings every returned connection, without a timeout. That adds a round trip, and a half-open
//!   connection keeps its slot.
//! - Cancelling its `acquire` discards the connection being opened, so a handshake slower than
//!   `op_timeout` would never complete.
//! - It connects to one host, so it cannot fail over.
//! - It reuses a connection whose query was cancelled. A cancelled advisory-lock query can then
//!   acquire its lock inside the pool, where nothing releases it.

use std::sync::Arc;
use std::time::Instant;

use lockkit_core::support::{CallerRuntime, Mutex, Outcome};
use lockkit_core::until_taken_over;
use tokio::runtime::{Handle, Id};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::connection::{Connection, QueryResult, Request, SocketRuntime};
use super::connector::Connector;
use super::demotion::classify_guarded;
use super::deployment::probe::Queryable;
use super::idle::{IdleConnections, PendingConnection};
use super::in_flight::{InFlightQuery, OrderGuard};
use crate::server::error::SqlError;

/// A bounded pool that opens connections on demand.
#[derive(Debug)]
pub(crate) struct Pool {
    connector: Arc<Connector>,
    permits: Arc<Semaphore>,
    size: usize,
    idle: Arc<IdleConnections>,
    use_caller_runtimes: bool,
    /// The last application runtime that could not connect, because it has shut down or has no I/O
    /// driver.
    unusable_runtime: Mutex<Option<Id>>,
}

impl Pool {
    pub(crate) fn new(connector: Arc<Connector>, size: usize) -> Self {
        let (permits, idle) = (Arc::new(Semaphore::new(size)), Arc::default());
        Self {
            connector,
            permits,
            size,
            idle,
            use_caller_runtimes: false,
            unusable_runtime: Mutex::default(),
        }
    }

    /// Gives callers connections that their own runtime drives. A response then wakes the caller
    /// directly, without a thread switch through the background runtime.
    pub(crate) fn use_caller_runtimes(mut self) -> Self {
        self.use_caller_runtimes = true;
        self
    }

    /// Returns an idle or new connection. `deadline` bounds the wait for a free slot.
    ///
    /// # Cancel safety
    /// Cancel-safe. A connection that is being opened is left to the next caller.
    pub(crate) async fn acquire(
        &self,
        deadline: Instant,
        caller: Option<&CallerRuntime>,
    ) -> Result<PooledConnection, SqlError> {
        // Setting a timer wakes the thread that drives timers, so try without one first.
        let permit = match Arc::clone(&self.permits).try_acquire_owned() {
            Ok(permit) => Some(permit),
            // Boxed to keep the future small in the common case.
            Err(_) => Box::pin(self.wait_for_permit(deadline)).await?,
        };
        let runtime =
            caller.filter(|_| self.use_caller_runtimes).and_then(CallerRuntime::for_request);
        let runtime = runtime.filter(|runtime| *self.unusable_runtime.lock() != Some(runtime.id()));
        let mut idle = self.idle.take(runtime.map(Handle::id));
        // A full pool falls back to the background runtime. Otherwise, with more runtimes than
        // slots, callers would keep evicting each other's connections.
        let runtime = runtime.filter(|_| idle.is_some() || !self.is_full());
        idle = idle.or_else(|| self.idle.take(runtime.map(Handle::id)));
        let (conn, reused) = match idle {
            Some(conn) => (conn, true),
            None => self.open(runtime).await?,
        };
        let idle = Arc::clone(&self.idle);
        Ok(PooledConnection { conn: Some(conn), reused, deadline, idle, permit })
    }

    /// Whether a caller that holds a permit would have to evict a connection to open one.
    fn is_full(&self) -> bool {
        self.idle.len() + self.size - self.permits.available_permits() > self.size
    }

    async fn wait_for_permit(
        &self,
        deadline: Instant,
    ) -> Result<Option<OwnedSemaphorePermit>, SqlError> {
        let remaining = deadline.saturating_duration_since(Instant::now());
        let permit =
            tokio::time::timeout(remaining, Arc::clone(&self.permits).acquire_owned()).await;
        let busy = |_| {
            let size = self.size;
            let text = format!(
                "all {size} connections of this client were busy for {remaining:?}; raise `pool`"
            );
            SqlError::rejected(text)
        };
        // The semaphore is never closed.
        Ok(permit.map_err(busy)?.ok())
    }

    /// Connects in a background task, or adopts a connection attempt left by a caller that timed
    /// out. Otherwise a handshake slower than `op_timeout` would never complete. Also returns
    /// whether the connection was adopted.
    async fn open(&self, runtime: Option<&Handle>) -> Result<(Box<Connection>, bool), SqlError> {
        self.idle.make_room(self.size, self.size - self.permits.available_permits());
        if let Some(runtime) = runtime {
            // If the request is handed off to the background runtime, stop waiting for the caller's
            // runtime, which may be stalled.
            match until_taken_over(self.spawn_connect_on(runtime)).await {
                Some(Ok(conn)) => return Ok((conn?, false)),
                Some(Err(_)) => *self.unusable_runtime.lock() = Some(runtime.id()),
                None => {}
            }
        }
        while let Some(attempt) = self.idle.take_pending() {
            // The error of an adopted attempt may be outdated, so it is ignored.
            if let Ok(conn) = self.idle.wait_for(attempt).await {
                return Ok((conn, true));
            }
        }
        Ok((self.idle.wait_for(self.spawn_connect()).await?, false))
    }

    fn spawn_connect(&self) -> PendingConnection {
        let (sender, receiver) = oneshot::channel();
        let connector = Arc::clone(&self.connector);
        // Requests are polled in the background runtime's context, so the task runs there.
        tokio::spawn(async move { drop(sender.send(connector.open().await)) });
        receiver
    }

    /// Connects on an application runtime. The connection becomes idle if the caller stops waiting.
    fn spawn_connect_on(&self, runtime: &Handle) -> PendingConnection {
        let (sender, receiver) = oneshot::channel();
        let (connector, idle) = (Arc::clone(&self.connector), Arc::clone(&self.idle));
        let (id, handle) = (runtime.id(), runtime.clone());
        runtime.spawn(async move {
            let (liveness, dropped) = oneshot::channel();
            let conn = connector.open().await.map(|mut conn| {
                conn.runtime = Some(SocketRuntime { id, handle, liveness });
                conn
            });
            if let Err(Ok(unwanted)) = sender.send(conn) {
                idle.put(unwanted);
            }
            // Avoids a reference cycle: the pool owns the connection, which keeps this task alive.
            drop((connector, idle));
            // Completes when the connection is dropped.
            let _ = dropped.await;
        });
        receiver
    }

    /// Starts opening a connection, unless one is idle or pending.
    pub(crate) fn warm_up(&self) {
        if self.idle.is_empty() {
            self.idle.put_pending(self.spawn_connect());
        }
    }

    pub(crate) fn close_idle(&self) {
        self.idle.clear();
    }

    /// Closes the idle connections. Later requests still work, but their connections are not
    /// reused.
    pub(crate) fn close(&self) {
        self.idle.close();
    }
}

/// A connection checked out of the pool. It returns there when dropped, unless its last request
/// left the session in an unknown state.
#[derive(Debug)]
pub(crate) struct PooledConnection {
    conn: Option<Box<Connection>>,
    /// Whether the connection may have been idle, so that the server may have closed it.
    reused: bool,
    deadline: Instant,
    idle: Arc<IdleConnections>,
    permit: Option<OwnedSemaphorePermit>,
}

impl PooledConnection {
    /// Pins the connection to the caller. It keeps occupying its slot in the pool.
    pub(crate) fn pin(mut self) -> Option<PinnedConnection> {
        let conn = self.conn.take()?;
        let (idle, permit, reused) = (Arc::clone(&self.idle), self.permit.take(), self.reused);
        Some(PinnedConnection { conn, reused, idle, permit })
    }

    /// Sends a request and reads the whole response.
    ///
    /// # Cancel safety
    /// Once polled, the request may take effect. If this future is dropped, the request continues
    /// in the background until its deadline, and holds `order` until it ends.
    pub(crate) async fn send(
        &mut self,
        request: Request<'_>,
        order: Option<OrderGuard>,
    ) -> Result<QueryResult, SqlError> {
        let Some(conn) = self.conn.take() else {
            return Err(SqlError::not_sent(
                "cannot send the SQL statement: the connection was closed after an earlier error",
            ));
        };
        let idle = Arc::clone(&self.idle);
        let query =
            InFlightQuery::start(conn, request, self.deadline, idle, (order, self.permit.take()));
        let Some(completed) = query.complete().await else {
            let text = "no response: the tokio runtime that drives the connection has stalled";
            return Err(SqlError::unknown(text));
        };
        self.permit = completed.permit;
        let conn = completed.conn;
        let mut error = match completed.result {
            Ok(result) => {
                self.conn = Some(conn);
                return Ok(result);
            }
            Err(error) => classify_guarded(&conn.address, error),
        };
        let was_closed = self.reused && completed.on_first_poll && conn.has_live_runtime();
        match error.outcome {
            Outcome::Rejected => self.conn = Some(conn),
            // The idle connections use the same server, so they are probably unusable too.
            Outcome::NotSent | Outcome::Unknown => self.idle.clear(),
        }
        // The server closed the connection while it was idle, so it never received the request.
        if error.is_in_doubt() && was_closed {
            error.outcome = Outcome::NotSent;
        }
        Err(error)
    }
}

impl Queryable for PooledConnection {
    async fn query(&mut self, sql: &str) -> Result<QueryResult, SqlError> {
        self.send(Request::Text(sql), None).await
    }
}

impl Drop for PooledConnection {
    fn drop(&mut self) {
        if let Some(conn) = self.conn.take() {
            self.idle.put(conn);
        }
    }
}

/// A connection whose session may hold a lock. Dropping it closes it.
#[derive(Debug)]
pub(crate) struct PinnedConnection {
    pub(crate) conn: Box<Connection>,
    /// Whether the connection may have been idle, so that the server may have closed it.
    pub(crate) reused: bool,
    idle: Arc<IdleConnections>,
    permit: Option<OwnedSemaphorePermit>,
}

impl PinnedConnection {
    /// Makes the connection available again. Its session must hold no locks.
    pub(crate) fn return_to_pool(self) {
        self.idle.put(self.conn);
        drop(self.permit);
    }
}
