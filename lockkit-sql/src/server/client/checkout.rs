//! Connections that have been checked out of a [pool](super::pool).

use std::sync::Arc;

use lockkit_core::BootInstant;
use lockkit_core::support::{Deadline, Outcome};
use tokio::sync::OwnedSemaphorePermit;

use super::abandoned::Unanswered;
use super::connection::{Connection, QueryResult, Request};
use super::deployment::probe::Queryable;
use super::idle::IdleConnections;
use super::in_flight::{InFlightQuery, OrderGuard};
use crate::server::error::SqlError;

/// A connection checked out of the pool. It returns there when dropped, unless its last request
/// left the session in an unknown state.
#[derive(Debug)]
pub(crate) struct PooledConnection {
    pub(super) conn: Option<Box<Connection>>,
    /// Whether the connection may have been idle, so that the server may have closed it.
    pub(super) reused: bool,
    pub(super) deadline: Deadline,
    pub(super) idle: Arc<IdleConnections>,
    pub(super) permit: Option<OwnedSemaphorePermit>,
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
        let guards = (order, self.permit.take());
        let query = InFlightQuery::start(conn, request, self.deadline, idle, guards);
        let completed = query.complete().await?;
        self.permit = completed.permit;
        let conn = completed.conn;
        let mut error = match completed.result {
            Ok(result) => {
                self.conn = Some(conn);
                return Ok(result);
            }
            Err(error) => error,
        };
        let was_closed = self.reused && completed.on_first_poll;
        match error.outcome {
            Outcome::Rejected => self.conn = Some(conn),
            Outcome::NotSent | Outcome::Unknown => self.idle.on_failure(),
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
        let Some(mut conn) = self.conn.take() else { return };
        let Some(reservation) = self.idle.take_reservation() else { return self.idle.put(conn) };
        conn.last_used = BootInstant::now();
        // If the reservation has just been cancelled, this drop passes the connection on.
        drop(reservation.send(Self {
            conn: Some(conn),
            reused: true,
            deadline: self.deadline,
            idle: Arc::clone(&self.idle),
            permit: self.permit.take(),
        }));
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
    /// Tracks a request, which counts against the pool if the connection closes before its response.
    pub(crate) fn track(&self, sent: BootInstant) -> Unanswered {
        Unanswered(Some(Arc::clone(&self.idle.abandoned)), sent)
    }

    /// Closes a connection that has failed, and the idle ones of its pool.
    pub(crate) fn discard(self) {
        self.idle.on_failure();
    }

    /// Makes the connection available again. Its session must hold no locks.
    pub(crate) fn return_to_pool(self) {
        self.idle.put(self.conn);
        drop(self.permit);
    }
}
