//! A pinned connection with at most one request in flight, which survives cancellation.

use std::fmt;
use std::pin::Pin;

use lockkit_core::BootInstant;
use lockkit_core::support::Outcome;

use super::statements::batch::{StatementBatch, SuccessCondition};
use crate::server::client::connection::{QueryResult, Request, SessionSettings};
use crate::server::client::demotion::{GuardedRequest, classify_guarded};
use crate::server::client::pool::PinnedConnection;
use crate::server::error::SqlError;
use crate::server::format::statement::{Bindings, Statement};

type QueryFuture =
    Pin<Box<dyn Future<Output = (PinnedConnection, Result<QueryResult, sqlx::Error>)> + Send>>;

/// A database session that may hold a lock. Dropping it closes the connection, even during a
/// request. Only [`return_to_pool`](Self::return_to_pool) lets it be reused.
pub(super) struct Session(State);

enum State {
    Idle(PinnedConnection),
    InFlight {
        future: QueryFuture,
        condition: SuccessCondition,
        sent: BootInstant,
    },
    /// The session has ended, which freed its locks.
    Closed,
}

#[derive(Debug)]
pub(super) struct SessionResponse {
    pub(super) result: QueryResult,
    /// The instant just before the request was sent.
    pub(super) sent: BootInstant,
    /// Whether the result meets the request's [`SuccessCondition`].
    pub(super) succeeded: bool,
}

impl Session {
    pub(super) fn new(pinned: PinnedConnection) -> Self {
        Self(State::Idle(pinned))
    }

    pub(super) fn is_closed(&self) -> bool {
        matches!(self.0, State::Closed)
    }

    /// Whether a response has yet to be read.
    pub(super) fn is_in_flight(&self) -> bool {
        matches!(self.0, State::InFlight { .. })
    }

    /// Whether the connection may have been idle, so that the server may have closed it.
    pub(super) fn is_reused(&self) -> bool {
        matches!(&self.0, State::Idle(pinned) if pinned.reused)
    }

    /// Whether the peer is a transaction pooler.
    pub(super) fn is_pooled(&self) -> bool {
        matches!(&self.0, State::Idle(pinned) if pinned.conn.properties.pooled)
    }

    /// Whether replicas replay statements, including the function calls in them.
    pub(super) fn statement_replication(&self) -> bool {
        matches!(&self.0, State::Idle(pinned) if pinned.conn.properties.statement_replication)
    }

    /// Applies `settings`, unless the session already has them.
    ///
    /// # Cancel safety
    /// As [`send`](Self::send).
    pub(super) async fn configure(&mut self, settings: &SessionSettings) -> Result<(), SqlError> {
        if settings.text.is_empty()
            || matches!(&self.0, State::Idle(pinned) if pinned.conn.settings == *settings)
        {
            return Ok(());
        }
        // The session's settings are unknown until the response arrives.
        if let State::Idle(pinned) = &mut self.0 {
            pinned.conn.settings = SessionSettings::default();
        }
        self.send(StatementBatch::new(settings.text.clone(), SuccessCondition::Always)).await?;
        if let State::Idle(pinned) = &mut self.0 {
            pinned.conn.settings = settings.clone();
        }
        Ok(())
    }

    /// Sends `batch`, after awaiting and discarding any pending response.
    ///
    /// # Cancel safety
    /// The request stays in flight, and [`receive`](Self::receive) resumes it.
    pub(super) async fn send(
        &mut self,
        batch: StatementBatch,
    ) -> Result<SessionResponse, SqlError> {
        self.request(Request::Text(&batch.text), batch.condition).await
    }

    /// Like [`send`](Self::send), for one statement that returns a positive number on success.
    ///
    /// # Cancel safety
    /// As [`send`](Self::send).
    pub(super) async fn run(
        &mut self,
        statement: &Statement,
        args: Bindings<'_>,
    ) -> Result<SessionResponse, SqlError> {
        self.request(Request::Statement(statement, args), SuccessCondition::Positive).await
    }

    async fn request(
        &mut self,
        request: Request<'_>,
        condition: SuccessCondition,
    ) -> Result<SessionResponse, SqlError> {
        if self.is_in_flight() {
            let _ = self.receive().await;
        }
        match std::mem::replace(&mut self.0, State::Closed) {
            State::Idle(mut pinned) => {
                let sent = BootInstant::now();
                let request = GuardedRequest::new(&pinned.conn, request);
                let future = Box::pin(async move {
                    let result = request.send(&mut pinned.conn).await;
                    (pinned, result)
                });
                self.0 = State::InFlight { future, condition, sent };
                self.receive().await
            }
            _ => Err(closed_error()),
        }
    }

    /// Waits for the response to the request in flight.
    ///
    /// # Cancel safety
    /// Cancel-safe.
    pub(super) async fn receive(&mut self) -> Result<SessionResponse, SqlError> {
        let State::InFlight { future, sent, .. } = &mut self.0 else { return Err(closed_error()) };
        let sent = *sent;
        let (pinned, result) = future.as_mut().await;
        let result = result.map_err(|error| classify_guarded(&pinned.conn.address, error));
        let ended = result.as_ref().is_err_and(|error| error.outcome != Outcome::Rejected);
        let next = if ended { State::Closed } else { State::Idle(pinned) };
        let State::InFlight { condition, .. } = std::mem::replace(&mut self.0, next) else {
            return Err(closed_error());
        };
        result.map(|result| SessionResponse {
            succeeded: condition.is_met_by(&result),
            result,
            sent,
        })
    }

    /// Makes the connection available again. The session must hold no locks.
    pub(super) fn return_to_pool(mut self) {
        if let State::Idle(pinned) = std::mem::replace(&mut self.0, State::Closed) {
            pinned.return_to_pool();
        }
    }
}

fn closed_error() -> SqlError {
    SqlError::not_sent("the connection that held the lock was closed")
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            State::Idle(_) => "Session(idle)",
            State::InFlight { .. } => "Session(in flight)",
            State::Closed => "Session(closed)",
        })
    }
}
