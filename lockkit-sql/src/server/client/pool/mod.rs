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

mod borrow;

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::{Either, select};
use lockkit_core::BootInstant;
use lockkit_core::support::Deadline;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::AbortHandle;
use tokio::time::sleep;

use super::checkout::PooledConnection;
use super::connection::Connection;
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
        }
    }

    /// Keeps idle connections until they fail a check, because they may be impossible to replace.
    pub(crate) fn for_renewals(mut self) -> Self {
        (self.check_after, self.max_idle) = (RENEWAL_CHECK_AFTER, Duration::MAX);
        self
    }

    /// Returns an idle or new connection for an operation that ends at `deadline`.
    ///
    /// # Cancel safety
    /// Cancel-safe. A connection that is being opened or checked is left to the next caller.
    pub(crate) fn acquire(
        &self,
        deadline: Deadline,
    ) -> impl Future<Output = Result<PooledConnection, SqlError>> {
        // The reserve lets the caller report that the pool is busy.
        self.acquire_within(deadline.with_reserve(), deadline)
    }

    /// Like [`acquire`](Self::acquire), but waits for a free slot only until `slot_deadline`.
    ///
    /// # Cancel safety
    /// As [`acquire`](Self::acquire).
    pub(crate) async fn acquire_within(
        &self,
        slot_deadline: Deadline,
        deadline: Deadline,
    ) -> Result<PooledConnection, SqlError> {
        // Setting a timer wakes the thread that drives timers, so try without one first.
        let permit = match Arc::clone(&self.permits).try_acquire_owned() {
            Ok(permit) => Some(permit),
            // Boxed to keep the future small in the common case.
            Err(_) => Box::pin(self.wait_for_permit(slot_deadline)).await?,
        };
        let (conn, reused) = match self.idle.take(self.max_idle) {
            Some(conn) => (conn, true),
            None => Box::pin(self.open()).await?,
        };
        let (conn, reused) = if reused && self.needs_check(&conn) {
            Box::pin(self.check_or_replace(conn, deadline)).await?
        } else {
            (conn, reused)
        };
        let idle = Arc::clone(&self.idle);
        Ok(PooledConnection { conn: Some(conn), reused, deadline, idle, permit })
    }

    fn needs_check(&self, conn: &Connection) -> bool {
        BootInstant::now().since(conn.last_used) >= self.check_after
            || conn.refusals.needs_probe
            || self.connector.has_failed_since(conn)
            || self.connector.is_superseded(conn)
    }

    /// Returns `conn` if it passes a [check](liveness), or else a new connection. If the check is not
    /// answered promptly, it continues while a replacement is opened, because the server may only be
    /// slow. Also returns whether the connection was reused.
    async fn check_or_replace(
        &self,
        conn: Box<Connection>,
        deadline: Deadline,
    ) -> Result<(Box<Connection>, bool), SqlError> {
        if self.connector.is_superseded(&conn) {
            drop(conn);
            return self.open_replacement().await;
        }
        let sent = BootInstant::now();
        let (task, check) = self.spawn_check(conn);
        let replace = async {
            sleep(deadline.short_delay()).await;
            loop {
                // A server that refuses new connections may still serve its existing ones.
                let error = match self.open_replacement().await {
                    Ok(replacement) => return Ok(replacement),
                    Err(error) => error,
                };
                let wait = deadline.with_reserve().one_request();
                sleep(wait.timeout()).await;
                if wait.timeout() < deadline.op_timeout() {
                    return Err(error);
                }
            }
        };
        let had_pending = self.idle.has_pending();
        match select(check, Box::pin(replace)).await {
            Either::Left((checked, replace)) => {
                drop(replace);
                if let Ok(conn) = checked {
                    if !had_pending {
                        // The replacement would exceed the size of the pool.
                        drop(self.idle.take_pending());
                    }
                    return Ok((conn, true));
                }
                self.idle.on_unresponsive(sent);
                self.open_replacement().await
            }
            Either::Right((replacement, _)) => {
                if replacement.is_ok() {
                    task.abort();
                    self.idle.on_unresponsive(sent);
                }
                replacement
            }
        }
    }

    /// Checks `conn` in a background task, which returns it to the pool if the caller stops waiting.
    /// The channel closes if the check fails.
    fn spawn_check(
        &self,
        mut conn: Box<Connection>,
    ) -> (AbortHandle, oneshot::Receiver<Box<Connection>>) {
        let (sender, receiver) = oneshot::channel();
        let deadline = self.connector.core.background_deadline();
        let table = self.connector.table().clone();
        let idle = Arc::downgrade(&self.idle);
        let task = tokio::spawn(async move {
            if deadline.limit(liveness::is_usable(&mut conn, &table)).await == Ok(true)
                && let Err(unwanted) = sender.send(conn)
                && let Some(idle) = idle.upgrade()
            {
                idle.put(unwanted);
            }
        });
        (task.abort_handle(), receiver)
    }

    /// Like [`open`](Self::open), but discards adopted connections that would need a check.
    async fn open_replacement(&self) -> Result<(Box<Connection>, bool), SqlError> {
        loop {
            let (conn, adopted) = self.open().await?;
            if !(adopted && self.needs_check(&conn)) {
                return Ok((conn, adopted));
            }
        }
    }

    async fn wait_for_permit(
        &self,
        deadline: Deadline,
    ) -> Result<Option<OwnedSemaphorePermit>, SqlError> {
        let permit = deadline.limit(Arc::clone(&self.permits).acquire_owned()).await;
        let busy = |_| {
            SqlError::rejected(format!(
                "all {} connections of this client were busy for {:.1?}; `pool` sets their number",
                self.size,
                deadline.timeout()
            ))
        };
        // The semaphore is never closed.
        Ok(permit.map_err(busy)?.ok())
    }

    /// Connects in a background task, or adopts a connection attempt left by a caller that timed
    /// out. Otherwise a handshake slower than `op_timeout` would never complete. Also returns
    /// whether the connection was adopted.
    async fn open(&self) -> Result<(Box<Connection>, bool), SqlError> {
        self.idle.make_room(self.size, self.size - self.permits.available_permits());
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
