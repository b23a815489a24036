//! The unused connections of a pool, including those that are still being opened.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use lockkit_core::support::Mutex;
use tokio::runtime::Id;
use tokio::sync::oneshot;

use super::connection::Connection;
use crate::server::error::SqlError;

/// Firewalls and NAT gateways silently drop connections that stay idle for too long.
const MAX_IDLE: Duration = Duration::from_secs(240);

#[derive(Debug, Default)]
pub(crate) struct IdleConnections {
    connections: Mutex<Vec<IdleConnection>>,
    /// Connection attempts that no caller is waiting for.
    pending: Mutex<Vec<PendingConnection>>,
    closed: AtomicBool,
}

#[derive(Debug)]
struct IdleConnection {
    conn: Box<Connection>,
    since: Instant,
}

impl IdleConnection {
    /// The maximum idle time. It leaves a margin before the server's own idle timeout.
    fn limit(&self) -> Duration {
        self.conn
            .settings
            .idle_timeout
            .map_or(MAX_IDLE, |idle_timeout| MAX_IDLE.min(idle_timeout * 3 / 4))
    }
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
    pub(super) fn len(&self) -> usize {
        self.connections.lock().len()
    }

    /// Whether no connection is idle or being opened.
    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0 && self.pending.lock().is_empty()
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

    /// Takes the most recently used connection of `runtime`, which lets surplus ones expire.
    pub(super) fn take(&self, runtime: Option<Id>) -> Option<Box<Connection>> {
        let mut idle = self.connections.lock();
        let now = Instant::now();
        let stale = |idle: &IdleConnection| {
            now - idle.since >= idle.limit() || !idle.conn.has_live_runtime()
        };
        let outdated: Vec<_> = idle.extract_if(.., |idle| stale(idle)).collect();
        let runtime_of =
            |idle: &IdleConnection| idle.conn.runtime.as_ref().map(|runtime| runtime.id);
        let last = idle.iter().rposition(|idle| runtime_of(idle) == runtime);
        let last = last.map(|index| idle.remove(index));
        drop(idle);
        drop(outdated);
        last.map(|idle| idle.conn)
    }

    /// Closes the oldest idle connections until they and the `in_use` ones fit into `size`.
    pub(super) fn make_room(&self, size: usize, in_use: usize) {
        let mut idle = self.connections.lock();
        let surplus = (idle.len() + in_use).saturating_sub(size).min(idle.len());
        let closed: Vec<_> = idle.drain(..surplus).collect();
        drop(idle);
        drop(closed);
    }

    pub(crate) fn put(&self, conn: Box<Connection>) {
        if !self.closed.load(Ordering::Acquire) {
            self.connections.lock().push(IdleConnection { conn, since: Instant::now() });
        }
    }

    /// Closes the connections that have been idle since before `cutoff`.
    pub(crate) fn close_older_than(&self, cutoff: Instant) {
        let stale: Vec<_> =
            self.connections.lock().extract_if(.., |idle| idle.since < cutoff).collect();
        drop(stale);
    }

    pub(super) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.clear();
    }

    pub(super) fn clear(&self) {
        let idle = std::mem::take(&mut *self.connections.lock());
        let pending = std::mem::take(&mut *self.pending.lock());
        drop((idle, pending));
    }
}
