//! A query that continues in a background task if its caller is cancelled.
//!
//! Such a query keeps its slot until it is answered or proves lost. A server does not notice a closed
//! connection while a commit waits, for example for a synchronous replica, so replacing each connection
//! that times out would use up the server's connections.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;

use futures_util::future::{Either, select};
use lockkit_core::support::Outcome;
use lockkit_core::{BootInstant, Deadline};
use tokio::sync::OwnedMutexGuard;
use tokio::time::sleep;

use super::checkout::{PooledConnection, Slot};
use super::{Shared, spawn};
use crate::server::driver::confirmation::ConfirmedRequest;
use crate::server::driver::connection::{Connection, QueryResult, Request};
use crate::server::error::SqlError;
use crate::server::hosts::activity::SentRequest;
use crate::server::locked_rows::RowWrite;

/// While this guard is held, the claim's next request waits. Otherwise a release could overtake a
/// cancelled attempt on another connection.
pub(crate) type OrderGuard = OwnedMutexGuard<()>;

/// Has the connection if that is still usable.
type QueryOutput = (Option<Box<Connection>>, Result<QueryResult, SqlError>);

/// `None` once the query has completed.
struct InFlightQuery(Option<Query>);

struct Query {
    future: Pin<Box<dyn Future<Output = QueryOutput> + Send>>,
    sent: SentRequest,
    deadline: Deadline,
    slot: Slot,
    order: Option<OrderGuard>,
}

impl PooledConnection {
    /// Sends a request and reads the whole response, unless the connection proves dead.
    ///
    /// # Cancel safety
    /// Once polled, the request may take effect. If this future is dropped, the request continues
    /// in the background.
    pub(crate) fn send_watched(
        &mut self,
        request: Request<'_>,
    ) -> impl Future<Output = Result<QueryResult, SqlError>> {
        self.send_on_row(request, None, None)
    }

    /// Like [`send_watched`](Self::send_watched), and reports the response to `write`.
    ///
    /// # Cancel safety
    /// As `send_watched`. A request that continues in the background keeps `write` until it ends,
    /// and `order` for up to `op_timeout`.
    pub(crate) async fn send_on_row(
        &mut self,
        request: Request<'_>,
        order: Option<OrderGuard>,
        write: Option<RowWrite>,
    ) -> Result<QueryResult, SqlError> {
        let Some((mut conn, slot)) = self.take() else {
            return Err(SqlError::not_sent(
                "cannot send the SQL statement: the connection was closed after an earlier error",
            ));
        };
        let pool = Arc::clone(&slot.pool);
        let sent = SentRequest::on(&conn);
        let is_reused = conn.is_reused;
        let request = ConfirmedRequest::new(&conn, request, request.needs_confirmation());
        let future = Box::pin(async move {
            let result = request.send_confirmed(&mut conn).await;
            if let Some(write) = write {
                write.finish(&result);
            }
            let has_failed = result.as_ref().is_err_and(|error| error.outcome != Outcome::Rejected);
            (if has_failed { None } else { Some(conn) }, result)
        });
        let mut in_flight = InFlightQuery(None);
        let query =
            in_flight.0.insert(Query { future, sent, deadline: self.deadline, slot, order });
        let mut polls = 0_u32;
        let response = poll_fn(|cx| {
            polls = polls.saturating_add(1);
            query.future.as_mut().poll(cx)
        });
        let response = pool.connector.unless_dead(&query.sent, query.deadline, response).await;
        if response.is_err() {
            // A new connection works, and the older ones may lead to a former primary.
            pool.update(|inner| inner.state.invalidate(query.sent.at));
        }
        let (conn, mut result) = response.unwrap_or_else(|dead| (None, Err(dead)));
        if let Err(error) = &mut result
            && error.is_in_doubt()
            && error.code.is_none()
            && is_reused
            && polls == 1
        {
            // Most likely the server closed the connection while it was idle. But a thread that is
            // preempted can also see the whole exchange in one poll, so the request may have run.
            // An error with a code comes from a response.
            error.outcome = Outcome::NotSent;
        }
        if conn.is_none() {
            pool.on_failure();
        }
        query.slot.conn = conn;
        self.slot = in_flight.0.take().map(|query| query.slot);
        result
    }
}

impl Drop for InFlightQuery {
    fn drop(&mut self) {
        if let Some(query) = self.0.take() {
            spawn(query.finish_abandoned());
        }
    }
}

impl Query {
    async fn finish_abandoned(mut self) {
        if let Ok((conn, _)) = self.deadline.one_request().limit(&mut self.future).await {
            self.slot.conn = conn;
            return;
        }
        self.order = None;
        let pool = Arc::clone(&self.slot.pool);
        pool.connector.record_failure();
        let lost = pin!(pool.until_lost(&self.sent));
        if let Either::Left(((conn, _), _)) = select(&mut self.future, lost).await {
            self.slot.conn = conn;
        }
    }
}

impl Shared {
    /// Completes when an abandoned `request` proves lost, or the pool is closed. The server is asked only
    /// while the pool needs the slot.
    pub(super) async fn until_lost(&self, request: &SentRequest) {
        let lost = async {
            loop {
                self.until(|inner| inner.state.is_short()).await;
                let deadline = self.connector.core.background_deadline();
                let since = BootInstant::now() - deadline.short_delay();
                if self.connector.is_lost(request, since, deadline).await {
                    return;
                }
                sleep(deadline.short_delay()).await;
            }
        };
        select(pin!(lost), pin!(self.until(|inner| inner.state.is_closed()))).await;
    }
}
