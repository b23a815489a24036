//! Keeps `WAIT`, which blocks its connection until replicas confirm, from delaying other requests.
//!
//! An acquire attempt reserves a connection from a small pool. Concurrent renewals share one
//! `WAIT`, which covers all earlier writes on its connection. Without sharing, a client would be
//! limited to one renewal per round trip to the replicas.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lockkit_core::support::{Mutex, Outcome};
use redis::{Cmd, Value};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::connection::ManagedConnection;
use super::request::{Response, wait_command};
use crate::error::BackendError;

/// The send time and the reply of the latest `WAIT` on a server's renewal connection.
#[derive(Debug, Default)]
pub(crate) struct SharedWait(tokio::sync::Mutex<Option<(Instant, Value)>>);

impl SharedWait {
    /// Sends `commands`. Returns their replies, and the reply to a `WAIT` that was sent after them.
    pub(crate) async fn send(
        &self,
        connection: &Arc<ManagedConnection>,
        commands: Vec<Cmd>,
        replicas: u32,
        timeout: Duration,
    ) -> Result<(Response, Value), BackendError> {
        let (_, generation) = connection.get().await?;
        let response = connection.send(commands).await?;
        let written = Instant::now();
        let mut latest = self.0.lock().await;
        let reply = match &*latest {
            Some((sent, reply)) if *sent > written => reply.clone(),
            _ => {
                // Yield first, so that other renewals whose replies have just arrived can share
                // this `WAIT`.
                tokio::task::yield_now().await;
                let sent = Instant::now();
                let wait = connection.send(vec![wait_command(replicas, timeout)]).await;
                let reply = wait.map_err(|error| error.with_outcome(Outcome::Unknown))?.first();
                *latest = Some((sent, reply.clone()));
                reply
            }
        };
        if connection.generation() != generation {
            return Err(BackendError::unknown(
                "the connection was replaced before the replicas confirmed the renewal",
            ));
        }
        Ok((response, reply))
    }
}

/// The number of connections per server for grants that wait for replicas.
pub(super) const REPLICA_WAIT_CONNECTIONS: usize = 4;

/// Tracks which of the connections for replicated grants are free, by index.
#[derive(Debug)]
pub(crate) struct ReplicaWaitPool {
    free: Mutex<Vec<usize>>,
    available: Semaphore,
}

/// Exclusive use of one connection, until dropped.
#[derive(Debug)]
pub(crate) struct Reservation<'a> {
    pub(crate) index: usize,
    pool: &'a ReplicaWaitPool,
    _permit: Option<SemaphorePermit<'a>>,
}

impl ReplicaWaitPool {
    pub(crate) fn new() -> Self {
        Self {
            free: Mutex::new((0..REPLICA_WAIT_CONNECTIONS).collect()),
            available: Semaphore::new(REPLICA_WAIT_CONNECTIONS),
        }
    }

    /// Waits for a free connection.
    pub(crate) async fn reserve(&self) -> Reservation<'_> {
        // The semaphore is never closed.
        let permit = self.available.acquire().await.ok();
        let index = self.free.lock().pop().unwrap_or(0);
        Reservation { index, pool: self, _permit: permit }
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.pool.free.lock().push(self.index);
    }
}
