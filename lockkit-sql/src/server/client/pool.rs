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

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::{Either, select};
use lockkit_core::support::{CallerRuntime, Mutex, can_drive_connections};
use lockkit_core::{BootInstant, until_taken_over};
use tokio::runtime::{Handle, Id};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::checkout::PooledConnection;
use super::connection::{Connection, SocketRuntime};
use super::connector::Connector;
use super::idle::{IdleConnections, MAX_IDLE, PendingConnection};
use super::liveness;
use crate::server::error::SqlError;

/// The idle time after which a renewal connection is checked before use. It exceeds the usual
/// renewal interval: a failed renewal is retried, so a check would only add a request to each one.
const RENEWAL_CHECK_AFTER: Duration = Duration::from_secs(30);

/// A bounded pool that opens connections on demand.
#[derive(Debug)]
pub(crate) struct Pool {
    connector: Arc<Connector>,
    permits: Arc<Semaphore>,
    size: usize,
    idle: Arc<IdleConnections>,
    /// The idle time after which a connection is checked before use.
    check_after: Duration,
    /// The idle time after which a connection is closed.
    max_idle: Duration,
    /// When [`reconnect`](Self::reconnect) last succeeded. Locked while it connects.
    reconnected: Arc<tokio::sync::Mutex<Option<Instant>>>,
    use_caller_runtimes: bool,
    /// The last application runtime that could not connect, because it has shut down or lacks I/O or
    /// timers.
    unusable_runtime: Mutex<Option<Id>>,
}

impl Pool {
    pub(crate) fn new(connector: Arc<Connector>, size: usize) -> Self {
        let permits = Arc::new(Semaphore::new(size));
        let idle = Arc::new(IdleConnections::new(Arc::clone(&connector)));
        Self {
            connector,
            permits,
            size,
            idle,
            check_after: liveness::CHECK_AFTER,
            max_idle: MAX_IDLE,
            reconnected: Arc::default(),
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

    /// Keeps idle connections until they fail a check, because they may be impossible to replace.
    pub(crate) fn for_renewals(mut self) -> Self {
        (self.check_after, self.max_idle) = (RENEWAL_CHECK_AFTER, Duration::MAX);
        self
    }

    /// Returns an idle or new connection for a request that should end by `deadline`, which also
    /// bounds the wait for a free slot.
    ///
    /// # Cancel safety
    /// Cancel-safe. A connection that is being opened is left to the next caller.
    pub(crate) fn acquire(
        &self,
        deadline: Instant,
        caller: Option<&CallerRuntime>,
    ) -> impl Future<Output = Result<PooledConnection, SqlError>> {
        self.acquire_within(deadline, deadline, caller)
    }

    /// Like [`acquire`](Self::acquire), but waits for a free slot only until `slot_deadline`.
    ///
    /// # Cancel safety
    /// As [`acquire`](Self::acquire).
    pub(crate) async fn acquire_within(
        &self,
        slot_deadline: Instant,
        deadline: Instant,
        caller: Option<&CallerRuntime>,
    ) -> Result<PooledConnection, SqlError> {
        let runtime =
            || caller.filter(|_| self.use_caller_runtimes).and_then(CallerRuntime::for_request);
        self.check_out(slot_deadline, deadline, runtime).await
    }

    /// Like [`acquire`](Self::acquire), but borrows an idle connection of `spare` if this pool fails,
    /// or has provided none after half of the time.
    ///
    /// # Cancel safety
    /// As [`acquire`](Self::acquire).
    pub(crate) async fn acquire_or_borrow(
        &self,
        spare: &Self,
        deadline: Instant,
    ) -> Result<PooledConnection, SqlError> {
        let half = deadline.saturating_duration_since(Instant::now()) / 2;
        let mut own = pin!(self.acquire(deadline, None));
        match tokio::time::timeout(half, &mut own).await {
            Ok(Ok(conn)) => Ok(conn),
            Ok(Err(error)) => Box::pin(spare.lend(deadline)).await.ok_or(error),
            Err(_) => match select(own, Box::pin(spare.lend(deadline))).await {
                Either::Left((Ok(conn), _)) | Either::Right((Some(conn), _)) => Ok(conn),
                Either::Left((Err(error), lent)) => lent.await.ok_or(error),
                Either::Right((None, own)) => own.await,
            },
        }
    }

    /// Returns an idle connection, whichever runtime drives it.
    async fn lend(&self, deadline: Instant) -> Option<PooledConnection> {
        if self.idle.is_empty() {
            return None;
        }
        let runtime = self.idle.only_runtime();
        self.check_out(deadline, deadline, || runtime.as_ref()).await.ok()
    }

    /// `runtime` selects the application runtime to prefer, once a slot is free.
    async fn check_out<'a>(
        &self,
        slot_deadline: Instant,
        deadline: Instant,
        runtime: impl FnOnce() -> Option<&'a Handle>,
    ) -> Result<PooledConnection, SqlError> {
        // Setting a timer wakes the thread that drives timers, so try without one first.
        let permit = match Arc::clone(&self.permits).try_acquire_owned() {
            Ok(permit) => Some(permit),
            // Boxed to keep the future small in the common case.
            Err(_) => Box::pin(self.wait_for_permit(slot_deadline)).await?,
        };
        let runtime =
            runtime().filter(|runtime| *self.unusable_runtime.lock() != Some(runtime.id()));
        let mut idle = self.idle.take(runtime.map(Handle::id), self.max_idle);
        // A full pool falls back to the background runtime. Otherwise, with more runtimes than
        // slots, callers would keep evicting each other's connections.
        let runtime = runtime.filter(|_| idle.is_some() || !self.is_full());
        idle = idle.or_else(|| self.idle.take(runtime.map(Handle::id), self.max_idle));
        let (conn, reused) = match idle {
            Some(conn) => (conn, true),
            None => self.open(runtime).await?,
        };
        let (conn, reused) = if reused && self.needs_check(&conn) {
            Box::pin(self.check_or_replace(conn, deadline)).await?
        } else {
            (conn, reused)
        };
        let idle = Arc::clone(&self.idle);
        Ok(PooledConnection {
            conn: Some(conn),
            reused,
            deadline,
            keep_if_late: false,
            idle,
            permit,
        })
    }

    fn needs_check(&self, conn: &Connection) -> bool {
        BootInstant::now().since(conn.last_used) >= self.check_after
            || conn.refusals.needs_probe
            || self.connector.has_failed_since(conn)
            || self.connector.is_superseded(conn)
    }

    /// Returns `conn` if it passes a [check](liveness), or else a new connection. If the check has
    /// not ended after a quarter of the remaining time, it continues while a replacement is opened,
    /// because the server may only be slow. Also returns whether the connection was reused.
    async fn check_or_replace(
        &self,
        mut conn: Box<Connection>,
        deadline: Instant,
    ) -> Result<(Box<Connection>, bool), SqlError> {
        if self.connector.is_superseded(&conn) {
            drop(conn);
            return self.open_replacement().await;
        }
        let sent = BootInstant::now();
        let delay = deadline.saturating_duration_since(Instant::now()) / 4;
        let table = self.connector.table();
        let mut check =
            pin!(async move { liveness::is_usable(&mut conn, table).await.then_some(conn) });
        let checked = match tokio::time::timeout(delay, &mut check).await {
            Ok(checked) => checked,
            Err(_) => match select(check, Box::pin(self.open_replacement())).await {
                Either::Left((checked, replacement)) => {
                    drop(replacement);
                    if checked.is_some() {
                        // The replacement would exceed the size of the pool.
                        drop(self.idle.take_pending());
                    }
                    checked
                }
                Either::Right((Ok(replacement), _)) => {
                    self.idle.on_unresponsive(sent);
                    return Ok(replacement);
                }
                // A server that refuses new connections may still serve its existing ones.
                Either::Right((Err(error), check)) => {
                    let checked = tokio::time::timeout(delay * 2, check).await;
                    return checked.ok().flatten().map(|conn| (conn, true)).ok_or_else(|| {
                        self.idle.on_unresponsive(sent);
                        error
                    });
                }
            },
        };
        if let Some(conn) = checked {
            return Ok((conn, true));
        }
        self.idle.on_unresponsive(sent);
        self.open_replacement().await
    }

    /// Like [`open`](Self::open), but discards adopted connections that would need a check.
    async fn open_replacement(&self) -> Result<(Box<Connection>, bool), SqlError> {
        loop {
            let (conn, adopted) = self.open(None).await?;
            if !(adopted && self.needs_check(&conn)) {
                return Ok((conn, adopted));
            }
        }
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
                "all {size} connections of this client were busy for {remaining:?}; `pool` sets their number"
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
            if can_drive_connections(runtime) {
                // If the request is handed off to the background runtime, stop waiting for the caller's
                // runtime, which may be stalled.
                match until_taken_over(self.spawn_connect_on(runtime)).await {
                    Some(Ok(Ok(conn))) => return Ok((conn, false)),
                    // A server that refuses new connections may still serve its existing ones.
                    Some(Ok(Err(error))) => {
                        let idle = self.idle.take(None, self.max_idle);
                        return idle.map(|conn| (conn, true)).ok_or(error);
                    }
                    Some(Err(_)) => *self.unusable_runtime.lock() = Some(runtime.id()),
                    None => {}
                }
            } else {
                *self.unusable_runtime.lock() = Some(runtime.id());
            }
            // With slow handshakes, this saves the request from waiting for another one.
            if let Some(conn) = self.idle.take(None, self.max_idle) {
                return Ok((conn, true));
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

    /// Opens a connection, unless the pool's abandoned requests leave no room for it.
    fn connect(&self) -> impl Future<Output = Result<Box<Connection>, SqlError>> + use<> {
        let (connector, abandoned) =
            (Arc::clone(&self.connector), Arc::clone(&self.idle.abandoned));
        // A caller without a permit also needs a slot.
        let room = self.permits.available_permits().min(self.size.saturating_sub(1));
        async move { abandoned.open(&connector, room).await }
    }

    fn spawn_connect(&self) -> PendingConnection {
        let (sender, receiver) = oneshot::channel();
        let connect = self.connect();
        // Requests are polled in the background runtime's context, so the task runs there.
        tokio::spawn(async move { drop(sender.send(connect.await)) });
        receiver
    }

    /// Connects on an application runtime. The connection becomes idle if the caller stops waiting.
    fn spawn_connect_on(&self, runtime: &Handle) -> PendingConnection {
        let (sender, receiver) = oneshot::channel();
        let (connect, idle) = (self.connect(), Arc::clone(&self.idle));
        let (id, handle) = (runtime.id(), runtime.clone());
        runtime.spawn(async move {
            let (liveness, dropped) = oneshot::channel();
            let conn = connect.await.map(|mut conn| {
                conn.runtime = Some(SocketRuntime { id, handle, liveness });
                conn
            });
            if let Err(Ok(unwanted)) = sender.send(conn) {
                idle.put(unwanted);
            }
            // Avoids a reference cycle: the pool owns the connection, which keeps this task alive.
            drop(idle);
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

    /// Replaces the idle connections with a new one. Keeps them and returns `false` if none can be
    /// opened. Concurrent callers share one connection attempt.
    ///
    /// # Cancel safety
    /// An attempt that has started continues in the background.
    pub(crate) async fn reconnect(&self) -> bool {
        let called = Instant::now();
        let mut reconnected = Arc::clone(&self.reconnected).lock_owned().await;
        if reconnected.is_some_and(|at| at > called) {
            return true;
        }
        let (connect, idle) = (self.connect(), Arc::clone(&self.idle));
        let replace = tokio::spawn(async move {
            let Ok(conn) = connect.await else { return false };
            idle.clear();
            idle.put(conn);
            *reconnected = Some(Instant::now());
            true
        });
        replace.await.unwrap_or(false)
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
