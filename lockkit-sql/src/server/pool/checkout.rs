//! Connections that have been checked out of a [pool](super).

use std::sync::Arc;

use lockkit_core::Deadline;
use lockkit_core::support::Rank;

use super::{Shared, idle, spawn};
use crate::server::driver::connection::{Connection, QueryResult, Request};
use crate::server::driver::probe::Queryable;
use crate::server::error::SqlError;
use crate::server::hosts::activity::SentRequest;

/// One loan. Dropping it returns `conn` to the pool, or else lets the pool open another connection.
pub(super) struct Slot {
    pub(super) pool: Arc<Shared>,
    pub(super) conn: Option<Box<Connection>>,
    pub(super) rank: Rank,
}

impl Drop for Slot {
    fn drop(&mut self) {
        let conn = self.conn.take().map(|mut conn| {
            conn.is_reused = true;
            idle(conn)
        });
        self.pool.update(|inner| inner.state.on_returned(self.rank, conn));
    }
}

/// A connection checked out of the pool. It returns there when dropped, unless its last request
/// left the session in an unknown state.
pub(crate) struct PooledConnection {
    pub(super) slot: Option<Slot>,
    pub(super) deadline: Deadline,
}

impl PooledConnection {
    pub(super) fn new(slot: Slot, deadline: Deadline) -> Self {
        Self { slot: Some(slot), deadline }
    }

    pub(super) fn take(&mut self) -> Option<(Box<Connection>, Slot)> {
        let mut slot = self.slot.take()?;
        Some((slot.conn.take()?, slot))
    }

    /// Pins the connection to the caller. It keeps occupying its slot in the pool.
    pub(crate) fn pin(mut self) -> Option<PinnedConnection> {
        let (conn, slot) = self.take()?;
        Some(PinnedConnection { conn, pin: Pin { slot: Some(slot), unanswered: None } })
    }
}

impl Queryable for PooledConnection {
    async fn query(&mut self, sql: &str) -> Result<QueryResult, SqlError> {
        self.send_watched(Request::Text(sql)).await
    }
}

/// A connection whose session may hold a lock. Dropping it closes it.
pub(crate) struct PinnedConnection {
    pub(crate) conn: Box<Connection>,
    pin: Pin,
}

/// The server may keep running a request whose connection is closed, so that still needs its slot.
struct Pin {
    slot: Option<Slot>,
    unanswered: Option<SentRequest>,
}

impl Drop for Pin {
    fn drop(&mut self) {
        if let (Some(slot), Some(request)) = (self.slot.take(), self.unanswered.take()) {
            spawn(async move {
                slot.pool.until_lost(&request).await;
                drop(slot);
            });
        }
    }
}

impl PinnedConnection {
    /// Records the request that awaits its response, or `None` once that has arrived.
    pub(crate) fn set_unanswered(&mut self, request: Option<SentRequest>) {
        self.pin.unanswered = request;
    }

    /// Closes a connection that has failed, and the idle ones of its pool.
    pub(crate) fn discard(self) {
        if let Some(slot) = &self.pin.slot {
            slot.pool.on_failure();
        }
    }

    /// Makes the connection available again. Its session must hold no locks.
    pub(crate) fn return_to_pool(mut self) {
        if let Some(slot) = &mut self.pin.slot {
            slot.conn = Some(self.conn);
        }
    }
}
