//! Sends a MySQL write together with a query that checks it, in one request.
//!
//! The query runs after the commit, and reads what the write cannot report:
//!
//! - **Whether the server is still the primary.** `SET GLOBAL read_only` lets the writes that it has
//!   blocked continue just before it changes the variable, so they can pass their own
//!   [guard](super::demotion) and commit after it has returned.
//! - **Whether it is the server of the handshake.** A proxy can keep a connection across a failover.
//! - **The value of `LAST_INSERT_ID(expression)`.** A trigger resets the insert ID in the write's own
//!   response, but the session's value is restored when a trigger ends.

use futures_util::TryStreamExt;
use lockkit_core::support::Outcome;
use sqlx::{AssertSqlSafe, Either, Executor as _, MySqlConnection};

use super::connection::{Connection, DriverConnection, QueryResult, Request, Row};
use super::named_statements::Name;
use crate::server::error::{SqlError, check_failed, read_only};
use crate::server::format::dialect::{Dialect, IS_PRIMARY, server_id};

/// Separates the statements of a request. No literal contains it, because values are hex-encoded.
const SEPARATOR: &str = "; ";

/// Describes the check in an error message.
const CHECK: &str = "checking `read_only` after the write";

/// A request that is ready to be sent on one connection.
pub(super) struct CheckedWrite {
    text: String,
    /// How many statements precede the check.
    statements: usize,
    /// Set if the write and the check are prepared.
    names: Option<[Name; 2]>,
}

impl CheckedWrite {
    pub(super) fn new(conn: &Connection, request: Request<'_>) -> Self {
        let check = check(conn);
        match request {
            Request::Statement(statement, args) if statement.record_use() => {
                let mut text = String::new();
                let write = conn.named_statements.prepare(&statement.sql().0, &mut text);
                let check = conn.named_statements.prepare(&check, &mut text);
                write.execute(statement.values(args), conn.properties.is_mariadb, &mut text);
                Self::join(text, &format!("EXECUTE {check}"), Some([write, check]))
            }
            _ => Self::join(request.to_text(), &check, None),
        }
    }

    fn join(write: String, check: &str, names: Option<[Name; 2]>) -> Self {
        let statements = write.split(SEPARATOR).count();
        Self { text: write + SEPARATOR + check, statements, names }
    }

    /// Sends the request. The outer error is that of the write itself.
    ///
    /// # Errors
    /// The inner error is that of the check. The write has then committed, so its outcome is unknown.
    ///
    /// # Cancel safety
    /// Once polled, the request may take effect. After cancellation, the connection is unusable.
    pub(super) async fn send(
        self,
        conn: &mut Connection,
    ) -> Result<Result<QueryResult, SqlError>, sqlx::Error> {
        let DriverConnection::MySql(inner) = &mut conn.driver else {
            return Ok(Err(SqlError::not_sent("internal error: not a MySQL connection")));
        };
        let mut progress = Progress::default();
        let checked = match progress.run(inner.get()?, self.text).await {
            Err(error) if progress.completed < self.statements => return Err(error),
            Err(error) => Err(check_failed(&conn.address, CHECK, error)),
            Ok(()) => verify(conn, progress.result),
        };
        conn.named_statements.extend(self.names.into_iter().flatten());
        Ok(checked)
    }
}

/// The query whose row [`verify`] reads.
fn check(conn: &Connection) -> String {
    // Galera would otherwise wait for the cluster again, although the query reads no table.
    let is_cluster = conn.properties.server_id.is_none();
    let setting = if is_cluster { "/*M! SET STATEMENT wsrep_sync_wait = 0 FOR */ " } else { "" };
    // Without the aliases, each response would repeat the expressions as the columns' names.
    format!(
        "{setting}SELECT {IS_PRIMARY} AS p, {} AS s, CAST(LAST_INSERT_ID() AS SIGNED) AS i",
        server_id(Dialect::MySql)
    )
}

/// The part of the response that has arrived.
#[derive(Default)]
struct Progress {
    result: QueryResult,
    /// How many statements have succeeded.
    completed: usize,
}

impl Progress {
    async fn run(&mut self, conn: &mut MySqlConnection, text: String) -> Result<(), sqlx::Error> {
        let mut parts = conn.fetch_many(sqlx::raw_sql(AssertSqlSafe(text)));
        while let Some(part) = parts.try_next().await? {
            match part {
                Either::Left(done) => {
                    self.result.affected += done.rows_affected();
                    self.completed += 1;
                }
                Either::Right(row) => self.result.rows.push(Row::MySql(row)),
            }
        }
        Ok(())
    }
}

/// Removes the row of the check from `result`, and evaluates it.
fn verify(conn: &Connection, mut result: QueryResult) -> Result<QueryResult, SqlError> {
    let row = result.rows.pop().ok_or(sqlx::Error::RowNotFound);
    let columns = row.and_then(|row| Ok((row.int(0)? != 0, row.int(1)?, row.int(2)?)));
    let (is_primary, server, last_insert_id) =
        columns.map_err(|error| check_failed(&conn.address, CHECK, error))?;

    if !is_primary {
        conn.refusals.pass_over_host();
        return Err(read_only(&conn.address).with_outcome(Outcome::Unknown));
    }
    conn.check_server(Some(server))?;

    // A write that matches no row leaves the value of an earlier one in the session.
    if result.affected > 0 {
        result.last_insert_id = u64::try_from(last_insert_id).unwrap_or(0);
    }
    Ok(result)
}
