//! A common interface to sqlx's PostgreSQL and MySQL connections.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::TryStreamExt;
use futures_util::stream::BoxStream;
use lockkit_core::support::Outcome;
use lockkit_core::{BootInstant, ClockSample, Core};
use sqlx::mysql::MySqlQueryResult;
use sqlx::postgres::PgQueryResult;
use sqlx::query::Query;
use sqlx::{AssertSqlSafe, Connection as _, Either, Executor, Row as _};

use super::close_on_drop::CloseOnDrop;
use super::confirmation::ReplicaWait;
use super::named_statements::NamedStatements;
use super::refusal::Refusals;
use crate::server::config::location::Qualifier;
use crate::server::error::{Code, SqlError, summarize};
use crate::server::format::dialect::on_primary;
use crate::server::format::statement::{Bindings, Statement, Value, WriteEvidence};

/// What a connection is opened for, which decides whether a read-only server is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Locking,
    /// The requests of a [read-only client](Core::set_read_only), which also need the primary.
    Reporting,
    /// A check of any server's configuration.
    Checking,
}

/// The server's properties, as detected when connecting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ServerProperties {
    /// Always set, except for [`Purpose::Checking`].
    pub(crate) is_primary: bool,
    /// The peer is a transaction pooler.
    pub(crate) pooled: bool,
    /// Replicas replay statements rather than row changes (`binlog_format=STATEMENT`).
    pub(crate) statement_replication: bool,
    pub(crate) is_mariadb: bool,
    /// The server that must commit the writes, because a pooler or proxy can keep the connection across a
    /// failover. `None` if any node of a cluster may, and on a direct connection to PostgreSQL.
    pub(crate) server_id: Option<i64>,
    pub(crate) replica_wait: ReplicaWait,
    pub(crate) clock: Option<ClockSample>,
}

/// An open connection and its metadata. Always boxed, because each request moves it several times.
pub(crate) struct Connection {
    pub(crate) driver: DriverConnection,
    pub(crate) properties: ServerProperties,
    /// The server's address, for messages.
    pub(crate) address: Arc<str>,
    /// Receives warnings about the connection's commits.
    pub(crate) core: Core,
    pub(crate) settings: SessionSettings,
    pub(crate) named_statements: NamedStatements,
    pub(crate) refusals: Refusals,
    pub(crate) login: Arc<str>,
    /// When its handshake began.
    pub(crate) opened: BootInstant,
    /// Whether it may have been idle, so that the server may have closed it.
    pub(crate) is_reused: bool,
}

impl Connection {
    /// Fails if a request has run on another `server` than the handshake, which alone reads its incarnation.
    pub(super) fn check_server(&self, server: Option<i64>) -> Result<(), SqlError> {
        if self.properties.server_id.is_none() || self.properties.server_id == server {
            return Ok(());
        }
        let message = format!(
            "cannot confirm a commit on {}: the connection now leads to another server",
            self.address
        );
        Err(SqlError::unknown(message).with_code(Code::WritesRefused))
    }
}

/// Session settings and the SQL that applies them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SessionSettings {
    pub(crate) text: String,
    /// The idle time after which the server ends the session, if these settings define one.
    pub(crate) idle_timeout: Option<Duration>,
    /// Behind a pooler in session mode: a statement that fails in any other server session. Each
    /// request of a lock's session starts with it.
    pub(crate) guard: Option<String>,
}

/// A connection of either sqlx driver.
#[derive(Debug)]
pub(crate) enum DriverConnection {
    Postgres {
        inner: CloseOnDrop<sqlx::PgConnection>,
        /// Whether the peer is a transaction pooler. Each transaction may then run in a different
        /// session, so no session state can be used, including prepared statements.
        pooled: bool,
        /// Set if the client has an explicit schema.
        qualifier: Option<Qualifier>,
    },
    MySql(CloseOnDrop<sqlx::MySqlConnection>),
}

/// The rows and counters that a request returned.
#[derive(Debug, Default)]
pub(crate) struct QueryResult {
    pub(crate) rows: Vec<Row>,
    /// The number of affected rows. It does not show whether a MySQL upsert changed the row.
    pub(crate) affected: u64,
    /// The last argument of `LAST_INSERT_ID(expression)` in a [checked write](super::checked_write).
    pub(crate) last_insert_id: u64,
}

impl QueryResult {
    /// Whether the request may have changed a row.
    pub(super) fn may_have_written(&self, evidence: WriteEvidence) -> bool {
        match evidence {
            _ if self.affected == 0 => false,
            WriteEvidence::AffectedRows => true,
            WriteEvidence::InsertId => self.last_insert_id > 0,
            WriteEvidence::Column(index) => {
                self.rows.iter().any(|row| !matches!(row.int(index), Ok(0)))
            }
        }
    }

    /// The first column of the first row, or `last_insert_id` if there are no rows. Defaults to 0.
    pub(crate) fn number(&self) -> i64 {
        match self.rows.first() {
            Some(row) => row.int(0).unwrap_or(0),
            None => i64::try_from(self.last_insert_id).unwrap_or(0),
        }
    }
}

#[derive(Debug)]
pub(crate) enum Row {
    Postgres(sqlx::postgres::PgRow),
    MySql(sqlx::mysql::MySqlRow),
}

impl DriverConnection {
    /// Binds the request's values, producing a request that owns its data.
    pub(crate) fn bind(&self, request: Request<'_>) -> BoundRequest {
        let is_pooled = matches!(self, Self::Postgres { pooled: true, .. });
        match (self, request) {
            (_, Request::Statement(statement, args)) if is_pooled || !statement.record_use() => {
                self.text(statement.with_literals(args).0)
            }
            (Self::Postgres { qualifier, .. }, Request::Statement(statement, args)) => {
                let mut query = match qualifier {
                    Some(qualifier) => {
                        sqlx::query(AssertSqlSafe(qualifier.apply(&statement.sql().0)))
                    }
                    None => sqlx::query(statement.sql()),
                };
                for value in statement.values(args) {
                    query = match value {
                        None => query.bind(None::<i64>),
                        Some(Value::Int(n)) => query.bind(n),
                        Some(Value::Bytes(bytes)) => query.bind(bytes.to_vec()),
                        Some(Value::Ascii(text)) => query.bind(text.to_owned()),
                    };
                }
                BoundRequest::Postgres(query)
            }
            (Self::MySql(_), Request::Statement(statement, args)) => {
                let mut query = sqlx::query(statement.sql());
                for value in statement.values(args) {
                    query = match value {
                        None => query.bind(None::<i64>),
                        Some(Value::Int(n)) => query.bind(n),
                        Some(Value::Bytes(bytes)) => query.bind(bytes.to_vec()),
                        // A text parameter would be subject to character set conversion.
                        Some(Value::Ascii(text)) => query.bind(text.as_bytes().to_vec()),
                    };
                }
                BoundRequest::MySql(query)
            }
            (_, Request::Text(text)) => self.text(text.to_owned()),
            (_, Request::Ping) => BoundRequest::Ping,
        }
    }

    fn text(&self, sql: String) -> BoundRequest {
        BoundRequest::Text(AssertSqlSafe(match self {
            Self::Postgres { qualifier: Some(qualifier), .. } => on_primary(qualifier.apply(&sql)),
            Self::Postgres { .. } => on_primary(sql),
            Self::MySql(_) => sql,
        }))
    }

    /// Sends a request that this connection has bound, and reads the whole response. With
    /// autocommit, the first row arrives before the commit, which can still fail.
    ///
    /// # Cancel safety
    /// Once polled, the request may take effect. After cancellation, the connection is unusable.
    pub(crate) async fn send(&mut self, bound: BoundRequest) -> Result<QueryResult, sqlx::Error> {
        match (self, bound) {
            (Self::Postgres { inner, .. }, BoundRequest::Postgres(query)) => {
                let parts = inner.get()?.fetch_many(query);
                collect(parts, PgQueryResult::rows_affected, Row::Postgres).await
            }
            (Self::Postgres { inner, pooled, .. }, BoundRequest::Text(text)) => {
                let parts = inner.get()?.fetch_many(sqlx::raw_sql(text));
                let result = collect(parts, PgQueryResult::rows_affected, Row::Postgres).await;
                // sqlx returns an error before the rest of the response arrives. If the caller
                // disconnected now, the pooler would end the server session, which may hold another
                // client's advisory lock. `flush`, which sqlx does not document, waits for the rest
                // without sending a request.
                if *pooled
                    && let Err(first @ sqlx::Error::Database(_)) = &result
                    && let Err(last @ sqlx::Error::Database(_)) = inner.get()?.flush().await
                    && summarize(first).outcome == Outcome::Rejected
                {
                    // A rejection implies a usable connection, but the pooler has since ended it.
                    return Err(last);
                }
                result
            }
            (Self::MySql(inner), BoundRequest::MySql(query)) => {
                let parts = inner.get()?.fetch_many(query);
                collect(parts, MySqlQueryResult::rows_affected, Row::MySql).await
            }
            (Self::MySql(inner), BoundRequest::Text(text)) => {
                let parts = inner.get()?.fetch_many(sqlx::raw_sql(text));
                collect(parts, MySqlQueryResult::rows_affected, Row::MySql).await
            }
            (Self::Postgres { inner, .. }, BoundRequest::Ping) => {
                inner.get()?.ping().await.map(|()| QueryResult::default())
            }
            (Self::MySql(inner), BoundRequest::Ping) => {
                inner.get()?.ping().await.map(|()| QueryResult::default())
            }
            _ => Err(sqlx::Error::Protocol(
                "internal error: the query and its connection belong to different SQL drivers"
                    .to_owned(),
            )),
        }
    }

    /// Sends SQL without parameters through the simple query protocol, which accepts several
    /// statements and leaves no prepared statement in the session.
    ///
    /// # Cancel safety
    /// As [`send`](Self::send).
    pub(crate) async fn run_text(&mut self, text: String) -> Result<QueryResult, sqlx::Error> {
        let bound = self.text(text);
        self.send(bound).await
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Request<'a> {
    Statement(&'a Statement, Bindings<'a>),
    /// One or more statements without parameters.
    Text(&'a str),
    /// A message of the protocol, which runs no statement.
    Ping,
}

impl Request<'_> {
    /// The request as text, to which more statements can be added.
    pub(crate) fn to_text(self) -> String {
        match self {
            Self::Statement(statement, args) => statement.with_literals(args).0,
            Self::Text(text) => text.to_owned(),
            Self::Ping => String::new(),
        }
    }

    /// See [`Statement::written_key`].
    pub(crate) fn written_key(&self) -> Option<&[u8]> {
        match self {
            Self::Statement(statement, args) => statement.written_key(args),
            Self::Text(_) | Self::Ping => None,
        }
    }

    /// See [`Statement::not_idempotent`].
    pub(crate) fn is_idempotent(self) -> bool {
        !matches!(self, Self::Statement(statement, _) if !statement.is_idempotent)
    }

    /// See [`Statement::confirmed`].
    pub(crate) fn needs_confirmation(self) -> bool {
        matches!(self, Self::Statement(statement, _) if statement.needs_confirmation)
    }
}

/// A request in the form that the connection's driver accepts.
pub(crate) enum BoundRequest {
    Postgres(Query<'static, sqlx::Postgres, sqlx::postgres::PgArguments>),
    MySql(Query<'static, sqlx::MySql, sqlx::mysql::MySqlArguments>),
    Text(AssertSqlSafe<String>),
    Ping,
}

/// Reads a whole response. `affected` and `wrap` convert the driver's results and rows.
async fn collect<Done, R>(
    mut parts: BoxStream<'_, sqlx::Result<Either<Done, R>>>,
    affected: fn(&Done) -> u64,
    wrap: fn(R) -> Row,
) -> sqlx::Result<QueryResult> {
    let mut result = QueryResult::default();
    while let Some(part) = parts.try_next().await? {
        match part {
            Either::Left(done) => result.affected += affected(&done),
            Either::Right(row) => result.rows.push(wrap(row)),
        }
    }
    Ok(result)
}

impl Row {
    pub(crate) fn int(&self, index: usize) -> Result<i64, sqlx::Error> {
        match self {
            Self::Postgres(row) => row.try_get(index),
            Self::MySql(row) => row.try_get(index),
        }
    }

    /// Reads the server's time in Unix microseconds, from a statement that was `sent` at that local time.
    pub(crate) fn clock(&self, index: usize, sent: SystemTime) -> Option<ClockSample> {
        ClockSample::of_micros(self.int(index).ok()?.try_into().ok()?, sent)
    }

    /// Reads ASCII from a PostgreSQL text column or a MySQL binary column.
    pub(crate) fn ascii(&self, index: usize) -> Result<String, sqlx::Error> {
        match self {
            Self::Postgres(row) => row.try_get(index),
            Self::MySql(row) => {
                let bytes: Vec<u8> = row.try_get(index)?;
                Ok(String::from_utf8_lossy(&bytes).into_owned())
            }
        }
    }
}
