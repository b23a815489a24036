//! The unused connections of a pool, including those that are still being opened.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lockkit_core::BootInstant;
use lockkit_core::support::Mutex;
use tokio::sync::oneshot;

use super::abandoned::AbandonedRequests;
use super::checkout::PooledConnection;
use super::connection::Connection;
use super::connector::Connector;
use crate::server::error::SqlError;

/// Firewalls and NAT gateways silently drop connections that stay idle for too long.
pub(super) const MAX_IDLE: Duration = Duration::from_secs(240);

#[derive(Debug)]
pub(crate) struct IdleConnections {
    pub(super) connector: Arc<Connector>,
    #[expect(clippy::vec_box, reason = "connections stay boxed outside the pool")]
    connections: Mutex<Vec<Box<Connection>>>,
    /// Connection attempts that no caller is waiting for.
    pending: Mutex<Vec<PendingConnection>>,
    /// The callers that get a returned connection and its slot before any other.
    reservations: Mutex<VecDeque<oneshot::Sender<PooledConnection>>>,
    pub(super) abandoned: Arc<AbandonedRequests>,
    closed: AtomicBool,
}

/// Lowers `limit` to leave a margin before the server's own idle timeout.
fn max_idle(conn: &Connection, limit: Duration) -> Duration {
    conn.settings.idle_timeout.map_or(limit, |idle_timeout| limit.min(idle_timeout * 3 / 4))
}

/// The result of a task that is opening a connection.
pub(super) type PendingConnection = oneshot::Receiver<Result<Box<Connection>, SqlError>>;

/// Leaves an unfinished connection attempt to the next caller when dropped.
struct PendingGuard<'a> {
    attempt: Option<PendingConnection>,
    idle: &'a IdleConnections,
}

impl Drop for PendingGuard<'_> {
    fn drop(&mut self) {
        if let Some(attempt) = self.attempt.take() {
            self.idle.put_pending(attempt);
        }
    }
}

impl IdleConnections {
    pub(super) fn new(connector: Arc<Connector>) -> Self {
        Self {
            connector,
            connections: Mutex::default(),
            pending: Mutex::default(),
            reservations: Mutex::default(),
            abandoned: Arc::default(),
            closed: AtomicBool::new(false),
        }
    }

    /// Reserves the next connection that is returned. Dropping the receiver cancels that.
    pub(super) fn reserve_next(&self) -> oneshot::Receiver<PooledConnection> {
        let (sender, receiver) = oneshot::channel();
        let mut reservations = self.reservations.lock();
        // During an outage, no connection is returned, so cancelled reservations would accumulate.
        while reservations.front().is_some_and(oneshot::Sender::is_closed) {
            reservations.pop_front();
        }
        reservations.push_back(sender);
        receiver
    }

    /// Takes the oldest reservation that has not been cancelled.
    pub(super) fn take_reservation(&self) -> Option<oneshot::Sender<PooledConnection>> {
        let mut reservations = self.reservations.lock();
        std::iter::from_fn(|| reservations.pop_front()).find(|sender| !sender.is_closed())
    }

    /// Whether no connection is idle or being opened.
    pub(super) fn is_empty(&self) -> bool {
        self.connections.lock().is_empty() && !self.has_pending()
    }

    pub(super) fn has_pending(&self) -> bool {
        !self.pending.lock().is_empty()
    }

    pub(super) fn take_pending(&self) -> Option<PendingConnection> {
        self.pending.lock().pop()
    }

    pub(super) fn put_pending(&self, attempt: PendingConnection) {
        if !self.closed.load(Ordering::Acquire) {
            self.pending.lock().push(attempt);
        }
    }

    /// Waits for a connection attempt. If this future is dropped, the next caller adopts the
    /// attempt.
    pub(super) async fn wait_for(
        &self,
        attempt: PendingConnection,
    ) -> Result<Box<Connection>, SqlError> {
        let mut guard = PendingGuard { attempt: None, idle: self };
        let result = guard.attempt.insert(attempt).await;
        guard.attempt = None;
        result.map_err(|_| SqlError::not_sent("the connection task ended unexpectedly"))?
    }

    /// Takes the most recently used connection, which lets surplus ones expire after being idle for
    /// `limit`.
    pub(super) fn take(&self, limit: Duration) -> Option<Box<Connection>> {
        let mut idle = self.connections.lock();
        let now = BootInstant::now();
        let is_outdated = |conn: &Connection| now.since(conn.last_used) >= max_idle(conn, limit);
        let outdated: Vec<_> = idle.extract_if(.., |conn| is_outdated(conn)).collect();
        let last = idle.pop();
        drop(idle);
        drop(outdated);
        last
    }

    /// Closes the oldest idle connections until they and the `in_use` ones fit into `size`.
    pub(super) fn make_room(&self, size: usize, in_use: usize) {
        let mut idle = self.connections.lock();
        let surplus = (idle.len() + in_use).saturating_sub(size).min(idle.len());
        let closed: Vec<_> = idle.drain(..surplus).collect();
        drop(idle);
        drop(closed);
    }

    pub(crate) fn put(&self, mut conn: Box<Connection>) {
        if !self.closed.load(Ordering::Acquire) {
            conn.last_used = BootInstant::now();
            self.connections.lock().push(conn);
        }
    }

    /// Handles a connection that proved dead during a request `sent` at that time: closes those that
    /// have been idle since then, and makes the client's other pools check theirs.
    pub(super) fn on_unresponsive(&self, sent: BootInstant) {
        self.connector.record_failure();
        let stale: Vec<_> =
            self.connections.lock().extract_if(.., |conn| conn.last_used < sent).collect();
        drop(stale);
    }

    /// Handles a connection that was closed or is read-only. The idle connections use the same
    /// server, so they are closed too. The client's other pools only check theirs, because a working
    /// renewal connection may be impossible to replace.
    pub(super) fn on_failure(&self) {
        self.connector.record_failure();
        self.clear();
    }

    pub(super) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.abandoned.close_connections();
        self.clear();
    }

    pub(super) fn clear(&self) {
        let idle = std::mem::take(&mut *self.connections.lock());
        let pending = std::mem::take(&mut *self.pending.lock());
        drop((idle, pending));
    }
}
