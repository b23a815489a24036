//! A pinned connection with at most one request in flight, which survives cancellation.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;

use lockkit_core::support::Outcome;
use lockkit_core::{BootInstant, Deadline};

use super::statements::batch::{StatementBatch, SuccessCondition};
use crate::server::driver::confirmation::ConfirmedRequest;
use crate::server::driver::connection::{QueryResult, Request, SessionSettings};
use crate::server::error::{Code, SqlError};
use crate::server::format::statement::{Bindings, Statement};
use crate::server::hosts::activity::SentRequest;
use crate::server::hosts::connector::Connector;
use crate::server::pool::PinnedConnection;

type QueryFuture =
    Pin<Box<dyn Future<Output = (PinnedConnection, Result<QueryResult, SqlError>)> + Send>>;

/// A database session that may hold a lock. Dropping it closes the connection, even during a
/// request. Only [`return_to_pool`](Self::return_to_pool) lets it be reused.
pub(super) struct Session {
    state: State,
    /// Whether the server may have run a request other than [`configure`](Self::configure).
    used: bool,
    connector: Arc<Connector>,
    /// Set while a connection that proves dead should be given up.
    watched: Option<Deadline>,
}

enum State {
    Idle(PinnedConnection),
    InFlight {
        future: QueryFuture,
        condition: SuccessCondition,
        sent: SentRequest,
        /// Whether the request has had to wait for the network.
        waited: bool,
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
    pub(super) fn new(
        pinned: PinnedConnection,
        connector: Arc<Connector>,
        deadline: Deadline,
    ) -> Self {
        Self { state: State::Idle(pinned), used: false, connector, watched: Some(deadline) }
    }

    /// Sets whether a request is given up if the connection proves dead, and how soon that is checked.
    pub(super) fn watch(&mut self, deadline: Option<Deadline>) {
        self.watched = deadline;
    }

    /// Whether the session may have acquired a lock. The server keeps that lock until it notices
    /// that the connection has been closed.
    pub(super) fn may_hold_lock(&self) -> bool {
        self.used || self.is_in_flight()
    }

    pub(super) fn is_closed(&self) -> bool {
        matches!(self.state, State::Closed)
    }

    /// Whether the client has since moved to another server, which may grant the same keys.
    pub(super) fn is_superseded(&self, connector: &Connector) -> bool {
        matches!(&self.state, State::Idle(pinned) if connector.is_superseded(&pinned.conn))
    }

    /// Whether a response has yet to be read.
    pub(super) fn is_in_flight(&self) -> bool {
        matches!(self.state, State::InFlight { .. })
    }

    /// Whether the connection may have been idle, so that the server may have closed it.
    pub(super) fn is_reused(&self) -> bool {
        matches!(&self.state, State::Idle(pinned) if pinned.conn.is_reused)
    }

    /// Whether the peer is a pooler that may run each transaction in a different server session.
    pub(super) fn is_pooled(&self) -> bool {
        matches!(&self.state, State::Idle(pinned)
            if pinned.conn.properties.pooled && pinned.conn.settings.guard.is_none())
    }

    /// Sets the [`SessionSettings::guard`] of a session that holds no locks.
    pub(super) fn set_guard(&mut self, guard: String) {
        if let State::Idle(pinned) = &mut self.state {
            pinned.conn.settings.guard = Some(guard);
            self.used = false;
        }
    }

    /// Whether replicas replay statements, including the function calls in them.
    pub(super) fn statement_replication(&self) -> bool {
        matches!(&self.state, State::Idle(pinned) if pinned.conn.properties.statement_replication)
    }

    /// Returns `false` unless the session is idle.
    pub(super) fn is_mariadb(&self) -> bool {
        matches!(&self.state, State::Idle(pinned) if pinned.conn.properties.is_mariadb)
    }

    /// Applies `settings`, unless the session already has them.
    ///
    /// # Cancel safety
    /// As [`send`](Self::send).
    pub(super) async fn configure(&mut self, settings: &SessionSettings) -> Result<(), SqlError> {
        if settings.text.is_empty()
            || matches!(&self.state, State::Idle(pinned) if pinned.conn.settings == *settings)
        {
            return Ok(());
        }
        // The session's settings are unknown until the response arrives.
        if let State::Idle(pinned) = &mut self.state {
            pinned.conn.settings = SessionSettings::default();
        }
        let used = self.may_hold_lock();
        let response = self.send(StatementBatch::unconditional(&settings.text)).await;
        self.used = used;
        response?;
        if let State::Idle(pinned) = &mut self.state {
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
        self.request(Request::Text(&batch.text), batch.condition, batch.needs_confirmation).await
    }

    /// Ends the open transaction, which frees its row locks.
    ///
    /// # Cancel safety
    /// As [`send`](Self::send).
    pub(super) async fn roll_back(&mut self) -> Result<SessionResponse, SqlError> {
        self.send(StatementBatch::unconditional("ROLLBACK")).await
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
        let request = Request::Statement(statement, args);
        self.request(request, SuccessCondition::Positive, request.needs_confirmation()).await
    }

    async fn request(
        &mut self,
        request: Request<'_>,
        condition: SuccessCondition,
        needs_confirmation: bool,
    ) -> Result<SessionResponse, SqlError> {
        if self.is_in_flight() {
            let _ = self.receive().await;
        }
        match std::mem::replace(&mut self.state, State::Closed) {
            State::Idle(mut pinned) => {
                let sent = SentRequest::on(&pinned.conn);
                let guard = pinned.conn.settings.guard.as_ref();
                let guarded = guard.map(|guard| format!("{guard}; {}", request.to_text()));
                let request = guarded.as_deref().map_or(request, Request::Text);
                let request = ConfirmedRequest::new(&pinned.conn, request, needs_confirmation);
                pinned.set_unanswered(Some(sent.clone()));
                let future = Box::pin(async move {
                    let result = request.send_confirmed(&mut pinned.conn).await;
                    pinned.set_unanswered(None);
                    (pinned, result)
                });
                self.state = State::InFlight { future, condition, sent, waited: false };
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
        let State::InFlight { future, sent, waited, .. } = &mut self.state else {
            return Err(closed_error());
        };
        let response = poll_fn(|cx| {
            let polled = future.as_mut().poll(cx);
            *waited |= polled.is_pending();
            polled
        });
        let response = match self.watched {
            Some(deadline) => self.connector.unless_dead(sent, deadline, response).await,
            None => Ok(response.await),
        };
        let sent = sent.at;
        let (pinned, result) = match response {
            Ok(response) => response,
            Err(dead) => {
                self.connector.record_failure();
                self.used = true;
                self.state = State::Closed;
                return Err(dead);
            }
        };
        // An unconfirmed commit does not affect the session, so a later renewal can succeed.
        let failure = result.as_ref().err().filter(|error| error.code != Some(Code::Unconfirmed));
        let failure = failure.map(|error| error.outcome);
        // Most likely the server closed the connection while it was idle, and never received the request.
        let is_unanswered = result.as_ref().is_err_and(|e| e.is_in_doubt() && e.code.is_none());
        let was_closed = is_unanswered && pinned.conn.is_reused && !*waited;
        self.used |= !was_closed && failure != Some(Outcome::NotSent);
        let next = if failure.is_some_and(|outcome| outcome != Outcome::Rejected) {
            pinned.discard();
            State::Closed
        } else {
            State::Idle(pinned)
        };
        let State::InFlight { condition, .. } = std::mem::replace(&mut self.state, next) else {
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
        if let State::Idle(pinned) = std::mem::replace(&mut self.state, State::Closed) {
            pinned.return_to_pool();
        }
    }
}

fn closed_error() -> SqlError {
    SqlError::not_sent("the connection that held the lock was closed")
}
