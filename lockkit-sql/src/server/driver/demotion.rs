//! Stops writes on a MySQL or MariaDB server that is no longer the primary.
//!
//! `read_only` does not apply to privileged users, who could keep granting and renewing locks on a
//! demoted primary. Statements therefore contain [`WRITABLE`], which makes them fail there for every
//! user. The client then reconnects and finds the new primary.

use std::fmt;

use lockkit_core::support::Outcome;
use sqlx::mysql::MySqlDatabaseError;

use super::connection::{BoundRequest, Connection, QueryResult, Request};
use crate::server::error::{SqlError, classify, read_only};
use crate::server::format::dialect::WRITABLE;

/// `ER_DATA_OUT_OF_RANGE`. Its message quotes the expression; MySQL omits the variable's name.
const OVERFLOW: u16 = 1690;

/// A request that is ready to be sent on one connection.
///
/// With `binlog_format=STATEMENT`, read-only replicas would evaluate the guard themselves and stop
/// replicating. In that mode, the guard is sent as a separate statement after the write.
pub(crate) struct GuardedRequest {
    bound: BoundRequest,
    separate_guard: bool,
}

impl GuardedRequest {
    pub(crate) fn new(conn: &Connection, request: Request<'_>) -> Self {
        let unguarded = match request {
            Request::Statement(statement, args) if conn.properties.statement_replication => {
                statement.unguarded().map(|statement| Request::Statement(statement, args))
            }
            _ => None,
        };
        let bound = conn.driver.bind(unguarded.unwrap_or(request));
        Self { bound, separate_guard: unguarded.is_some() }
    }

    /// Sends the request. Pass its errors to [`classify_guarded`].
    ///
    /// # Cancel safety
    /// Once polled, the request may take effect. After cancellation, the connection is unusable.
    pub(crate) async fn send_guarded(
        self,
        conn: &mut Connection,
    ) -> Result<QueryResult, sqlx::Error> {
        let result = conn.driver.send(self.bound).await;
        let result = result.inspect_err(|error| conn.refusals.record(&conn.driver, error))?;
        if self.separate_guard {
            let checked = Box::pin(conn.driver.run_text(format!("SELECT {WRITABLE}"))).await;
            // The write has happened. An I/O error reports its outcome as unknown.
            checked.map_err(|error| std::io::Error::other(Unconfirmed(error)))?;
        }
        Ok(result)
    }
}

/// The error of a `read_only` guard that was sent separately, after the write.
#[derive(Debug)]
struct Unconfirmed(sqlx::Error);

impl fmt::Display for Unconfirmed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "checking `read_only` after the write failed: {}", self.0)
    }
}

impl std::error::Error for Unconfirmed {}

/// Like [`classify`], but reports a failed guard as a read-only server.
pub(crate) fn classify_guarded(server: &str, error: sqlx::Error) -> SqlError {
    let unconfirmed = match &error {
        sqlx::Error::Io(io) => io.get_ref().and_then(|inner| inner.downcast_ref::<Unconfirmed>()),
        _ => None,
    };
    let (cause, outcome) =
        unconfirmed.map_or((&error, Outcome::NotSent), |u| (&u.0, Outcome::Unknown));
    let cause = cause.as_database_error().and_then(|e| e.try_downcast_ref::<MySqlDatabaseError>());
    if cause.is_some_and(|e| e.number() == OVERFLOW && e.message().contains("'OFF'")) {
        return read_only(server).with_outcome(outcome);
    }
    classify(server, error)
}
