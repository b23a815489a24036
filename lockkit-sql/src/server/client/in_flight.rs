//! A query that continues in a background task if its caller is cancelled.
//!
//! Dropping the driver's future in the middle of a response leaves the session in an unknown state.
//! Also, a claim's release must wait for the claim's cancelled requests to finish. Otherwise the
//! release could overtake them on another connection.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Instant;

use futures_util::future::{Either, select};
use lockkit_core::support::{Outcome, unless_stalled};
use lockkit_core::{BootInstant, on_lock_thread, until_taken_over};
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
    deadline: Instant,
    idle: Arc<IdleConnections>,
    /// The claim's order guard and the pool slot, both held until the query completes.
    guards: (Option<OrderGuard>, Option<OwnedSemaphorePermit>),
    /// The runtime that drives the socket, unless that is the background runtime.
    runtime: Option<Handle>,
    polls: u32,
    /// See [`PooledConnection::keep_if_late`](super::checkout::PooledConnection::keep_if_late).
    keep_if_late: bool,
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
        deadline: Instant,
        idle: Arc<IdleConnections>,
        guards: (Option<OrderGuard>, Option<OwnedSemaphorePermit>),
        keep_if_late: bool,
    ) -> Self {
        let request = ConfirmedRequest::new(&conn, request, request.needs_confirmation());
        let runtime = conn.runtime.as_ref().map(|runtime| runtime.handle.clone());
        let future: QueryFuture = Box::pin(async move {
            let result = request.send(&mut conn).await;
            (conn, result)
        });
        Self {
            future: Some(future),
            started: BootInstant::now(),
            deadline,
            idle,
            guards,
            runtime,
            polls: 0,
            keep_if_late,
        }
    }

    /// Waits for the response. Returns `None` if the runtime that drives the socket has stalled.
    ///
    /// # Cancel safety
    /// The query continues in the background if this future is dropped.
    pub(crate) async fn complete(mut self) -> Option<CompletedQuery> {
        let (conn, result) = self.receive().await?;
        self.future = None;
        Some(CompletedQuery {
            conn,
            result,
            permit: self.guards.1.take(),
            on_first_poll: self.polls == 1,
        })
    }

    async fn receive(&mut self) -> Option<QueryOutput> {
        let Some(runtime) = self.runtime.take().filter(|_| !on_lock_thread()) else {
            return Some(self.poll_query().await);
        };
        if let Some(output) = until_taken_over(self.poll_query()).await {
            return Some(output);
        }
        // The query was handed off to the background runtime. Usually the server is slow or the
        // caller's runtime is briefly busy, but the application may also have stopped driving its
        // runtime.
        let grace = self.deadline.saturating_duration_since(Instant::now()) / 3;
        // Boxed to keep the future small in the common case.
        let output = Box::pin(unless_stalled(&runtime, grace, self.poll_query())).await;
        if output.is_none() {
            self.future = None;
        }
        output
    }

    fn poll_query(&mut self) -> impl Future<Output = QueryOutput> + Unpin {
        std::future::poll_fn(|cx| {
            self.polls = self.polls.saturating_add(1);
            match &mut self.future {
                Some(future) => future.as_mut().poll(cx),
                None => std::task::Poll::Pending,
            }
        })
    }
}

impl Drop for InFlightQuery {
    fn drop(&mut self) {
        let Some(mut future) = self.future.take() else { return };
        let Ok(runtime) = Handle::try_current() else { return };
        let (started, deadline) = (self.started, self.deadline.into());
        let (idle, keep_if_late) = (Arc::clone(&self.idle), self.keep_if_late);
        let guards = std::mem::take(&mut self.guards);
        runtime.spawn(async move {
            if let Ok(output) = tokio::time::timeout_at(deadline, &mut future).await {
                reuse(&idle, output);
                return drop(guards);
            }
            idle.on_unresponsive(started);
            idle.abandoned.add(started);
            let mut replaced = idle.abandoned.subscribe();
            // Dropping the pool must close this connection too.
            let pool = Arc::downgrade(&idle);
            drop((idle, guards));
            if keep_if_late
                && let Ok(Either::Left((output, _))) =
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
