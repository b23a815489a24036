//! Stops writes on a MySQL or MariaDB server that is no longer the primary.
//!
//! `read_only` does not apply to privileged users, who could keep granting and renewing locks on a
//! demoted primary. Statements therefore contain [`WRITABLE`], which makes them fail there for every
//! user. The client then reconnects and finds the new primary. A write can race with the demotion, so
//! one that needs confirmation is also [checked afterwards](super::checked_write).
//!
//! [`WRITABLE`]: crate::server::format::dialect::WRITABLE

use sqlx::mysql::MySqlDatabaseError;

use super::checked_write::CheckedWrite;
use super::connection::{BoundRequest, Connection, DriverConnection, QueryResult, Request};
use crate::server::error::{SqlError, classify, read_only};
use crate::server::format::dialect::{Dialect, LOCK_WAIT_TIMEOUT, server_id};

/// `ER_DATA_OUT_OF_RANGE`. Its message quotes the expression; MySQL omits the variable's name.
const OVERFLOW: u16 = 1690;

/// A request that is ready to be sent on one connection.
pub(super) struct GuardedRequest(Form);

enum Form {
    Plain(BoundRequest),
    Checked(CheckedWrite),
    /// Behind a PostgreSQL pooler. Its last row identifies the server that has run it.
    Identified(BoundRequest),
}

impl GuardedRequest {
    pub(super) fn new(conn: &Connection, request: Request<'_>, needs_confirmation: bool) -> Self {
        // With `binlog_format=STATEMENT`, read-only replicas would evaluate the guard themselves and
        // stop replicating. In that mode, the check replaces the guard.
        if let Request::Statement(statement, args) = request
            && conn.properties.statement_replication
            && let Some(unguarded) = statement.unguarded()
        {
            let request = Request::Statement(unguarded, args);
            return Self(Form::Checked(CheckedWrite::new(conn, request)));
        }
        if needs_confirmation && matches!(conn.driver, DriverConnection::MySql(_)) {
            return Self(Form::Checked(CheckedWrite::new(conn, request)));
        }
        if conn.properties.pooled && (needs_confirmation || matches!(request, Request::Ping)) {
            let text = format!("{}; SELECT {}", pooled_text(request), server_id(Dialect::Postgres));
            return Self(Form::Identified(conn.driver.bind(Request::Text(&text))));
        }
        if conn.properties.pooled && request.written_key().is_some() {
            return Self(Form::Plain(conn.driver.bind(Request::Text(&pooled_text(request)))));
        }
        Self(Form::Plain(conn.driver.bind(request)))
    }

    /// Sends the request.
    ///
    /// # Cancel safety
    /// Once polled, the request may take effect. After cancellation, the connection is unusable.
    pub(super) async fn send_guarded(self, conn: &mut Connection) -> Result<QueryResult, SqlError> {
        let result = match self.0 {
            Form::Plain(bound) => conn.driver.send(bound).await.map(Ok),
            Form::Checked(write) => write.send(conn).await,
            Form::Identified(bound) => {
                conn.driver.send(bound).await.map(|result| identify(conn, result))
            }
        };
        result.unwrap_or_else(|error| {
            conn.refusals.record(&conn.driver, &error);
            Err(classify_guarded(&conn.address, error))
        })
    }
}

/// The text of a request behind a pooler, where no session setting limits its wait for a row.
fn pooled_text(request: Request<'_>) -> String {
    let text = request.to_text();
    if request.written_key().is_none() {
        return text;
    }
    format!("SET LOCAL lock_timeout = {}; {text}", LOCK_WAIT_TIMEOUT.as_millis())
}

/// Removes the row that identifies the server from `result`, and checks it.
fn identify(conn: &Connection, mut result: QueryResult) -> Result<QueryResult, SqlError> {
    let server = result.rows.pop().and_then(|row| row.int(0).ok());
    conn.check_server(server)?;
    result.affected = result.affected.saturating_sub(1);
    Ok(result)
}

/// Like [`classify`], but reports a failed guard as a read-only server.
fn classify_guarded(server: &str, error: sqlx::Error) -> SqlError {
    let cause = error.as_database_error().and_then(|e| e.try_downcast_ref::<MySqlDatabaseError>());
    if cause.is_some_and(|e| e.number() == OVERFLOW && e.message().contains("'OFF'")) {
        return read_only(server);
    }
    classify(server, error)
}
