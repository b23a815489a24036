//! A query that continues in a background task if its caller is cancelled.
//!
//! Dropping the driver's future in the middle of a response leaves the session in an unknown state.
//! Also, a claim's release must wait for the claim's cancelled requests to finish. Otherwise the
//! release could overtake them on another connection.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;

use futures_util::future::{Either, select};
use lockkit_core::BootInstant;
use lockkit_core::support::{Deadline, Outcome};
use tokio::runtime::Handle;
use tokio::sync::{OwnedMutexGuard, OwnedSemaphorePermit};

use super::confirmation::ConfirmedRequest;
use super::connection::{Connection, QueryResult, Request};
use super::idle::{IdleConnections, MAX_IDLE};
use crate::server::error::SqlError;

/// While this guard is held, the claim's next request waits.
pub(crate) type OrderGuard = OwnedMutexGuard<()>;

type QueryOutput = (Box<Connection>, Result<QueryResult, SqlError>);
type QueryFuture = Pin<Box<dyn Future<Output = QueryOutput> + Send>>;

pub(crate) struct InFlightQuery {
    future: Option<QueryFuture>,
    started: BootInstant,
    deadline: Deadline,
    idle: Arc<IdleConnections>,
    /// The claim's order guard and the pool slot, both held until the query completes.
    guards: (Option<OrderGuard>, Option<OwnedSemaphorePermit>),
}

pub(crate) struct CompletedQuery {
    pub(crate) conn: Box<Connection>,
    pub(crate) result: Result<QueryResult, SqlError>,
    pub(crate) permit: Option<OwnedSemaphorePermit>,
    /// Whether the query completed without waiting for the network.
    pub(crate) on_first_poll: bool,
}

impl InFlightQuery {
    pub(crate) fn start(
        mut conn: Box<Connection>,
        request: Request<'_>,
        deadline: Deadline,
        idle: Arc<IdleConnections>,
        guards: (Option<OrderGuard>, Option<OwnedSemaphorePermit>),
    ) -> Self {
        let request = ConfirmedRequest::new(&conn, request, request.needs_confirmation());
        let future: QueryFuture = Box::pin(async move {
            let result = request.send(&mut conn).await;
            (conn, result)
        });
        Self { future: Some(future), started: BootInstant::now(), deadline, idle, guards }
    }

    /// Waits for the response. Fails if the connection proves dead.
    ///
    /// # Cancel safety
    /// The query continues in the background if this future is dropped.
    pub(crate) async fn complete(mut self) -> Result<CompletedQuery, SqlError> {
        let mut polls = 0_u32;
        let response = poll_fn(|cx| {
            polls = polls.saturating_add(1);
            self.future.as_mut().map_or(Poll::Pending, |future| future.as_mut().poll(cx))
        });
        let response = self.idle.connector.unless_dead(self.deadline, response).await;
        self.future = None;
        let (conn, result) = response.inspect_err(|_| self.idle.on_unresponsive(self.started))?;
        Ok(CompletedQuery { conn, result, permit: self.guards.1.take(), on_first_poll: polls == 1 })
    }
}

impl Drop for InFlightQuery {
    fn drop(&mut self) {
        let Some(mut future) = self.future.take() else { return };
        let Ok(runtime) = Handle::try_current() else { return };
        let started = self.started;
        let deadline = self.deadline.one_request();
        let idle = Arc::clone(&self.idle);
        let guards = std::mem::take(&mut self.guards);
        runtime.spawn(async move {
            if let Ok(output) = deadline.limit(&mut future).await {
                reuse(&idle, output);
                return drop(guards);
            }
            idle.connector.record_failure();
            idle.abandoned.add(started);
            let mut replaced = idle.abandoned.subscribe();
            // Dropping the pool must close this connection too.
            let pool = Arc::downgrade(&idle);
            drop((idle, guards));
            // The server may only be slow, or may refuse new connections, so this one is kept until
            // the pool has opened another.
            if let Ok(Either::Left((output, _))) =
                tokio::time::timeout(MAX_IDLE, select(future, pin!(replaced.changed()))).await
                && let Some(idle) = pool.upgrade()
            {
                idle.abandoned.remove(started);
                reuse(&idle, output);
            }
        });
    }
}

/// Returns the connection of a cancelled query to its pool, if it is still usable.
fn reuse(idle: &IdleConnections, (conn, result): QueryOutput) {
    if result.err().is_none_or(|error| error.outcome == Outcome::Rejected) {
        idle.put(conn);
    }
}
