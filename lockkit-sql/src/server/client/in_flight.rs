//! A query that continues in a background task if its caller is cancelled.
//!
//! Dropping the driver's future in the middle of a response leaves the session in an unknown state.
//! Also, a claim's release must wait for the claim's cancelled requests to finish. Otherwise the
//! release could overtake them on another connection.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use lockkit_core::support::unless_stalled;
use lockkit_core::{BootInstant, on_lock_thread, until_taken_over};
use tokio::runtime::Handle;
use tokio::sync::{OwnedMutexGuard, OwnedSemaphorePermit};

use super::connection::{Connection, QueryResult, Request};
use super::demotion::GuardedRequest;
use super::idle::IdleConnections;

/// While this guard is held, the claim's next request waits.
pub(crate) type OrderGuard = OwnedMutexGuard<()>;

type QueryOutput = (Box<Connection>, Result<QueryResult, sqlx::Error>);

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
}

pub(crate) struct CompletedQuery {
    pub(crate) conn: Box<Connection>,
    pub(crate) result: Result<QueryResult, sqlx::Error>,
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
    ) -> Self {
        let request = GuardedRequest::new(&conn, request);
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
        let Some(future) = self.future.take() else { return };
        let Ok(runtime) = Handle::try_current() else { return };
        let (started, deadline) = (self.started, self.deadline.into());
        let idle = Arc::clone(&self.idle);
        let guards = std::mem::take(&mut self.guards);
        runtime.spawn(async move {
            match tokio::time::timeout_at(deadline, future).await {
                Ok((conn, Ok(_))) => idle.put(conn),
                Ok(_) => {}
                Err(_) => idle.on_unresponsive(started),
            }
            drop(guards);
        });
    }
}
