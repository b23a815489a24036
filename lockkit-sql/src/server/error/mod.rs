//! Classifies driver errors: what the application sees, and whether the statement can be retried.

mod rules;

use std::error::Error as StdError;
use std::fmt;
use std::time::Duration;

use lockkit_core::Error;
use lockkit_core::support::{BackendError, ErrorClass, Outcome};
use sqlx::postgres::PgDatabaseError;

/// A failed request. The connection remains usable only if the outcome is
/// [`Outcome::Rejected`].
///
/// [`Outcome::NotSent`] includes errors with which a server declines to serve at all, for example
/// because it is read-only or shutting down. The statement can then be sent on another connection.
/// Without a [`Code`], the session may have ended just after it committed the statement.
pub(crate) type SqlError = BackendError<Code>;

/// The rejections that this crate reacts to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Code {
    /// A deadlock, a serialization failure, or a row lock that MySQL could not get.
    Conflict,
    /// A cancellation, a statement timeout, or PostgreSQL's `lock_timeout`.
    Cancelled,
    /// The server is read-only, or has lost its cluster.
    WritesRefused,
    /// The commit may not have reached a synchronous replica. The session is still usable.
    Unconfirmed,
    MissingTable,
    /// The statement does not fit the table's definition.
    WrongTable,
    /// The user is logged in, but lacks a privilege.
    Denied,
    /// Another client created the same table or sequence concurrently.
    AlreadyExists,
    /// A prepared statement is missing or belongs to another client, because a pooler has assigned
    /// a different server session.
    WrongSession,
    /// The statement never reached a server, because all of the client's connections were in use, or
    /// the one that a locked row may occupy.
    PoolBusy,
}

pub(crate) trait SqlErrorExt {
    /// Whether the statement had no effect and may succeed if repeated on the same connection.
    fn is_transient(&self) -> bool;
}

impl SqlErrorExt for SqlError {
    fn is_transient(&self) -> bool {
        matches!(self.code, Some(Code::Conflict | Code::Cancelled))
    }
}

/// Classifies an error from the server at `address`.
pub(crate) fn classify(address: &str, error: sqlx::Error) -> SqlError {
    let rule = rules::for_error(&error);
    with_driver_error(apply(rule, address), error)
}

/// Sets the source of `error`. The driver's own text of a PostgreSQL error ends with a line number in
/// the server's source code.
pub(crate) fn with_driver_error(error: SqlError, source: sqlx::Error) -> SqlError {
    let postgres = source.as_database_error().and_then(|e| e.try_downcast_ref::<PgDatabaseError>());
    match postgres.map(|postgres| postgres.message().to_owned()) {
        Some(message) => error.with_source(source).with_source_text(message),
        None => error.with_source(source),
    }
}

/// Like [`classify`], without the address and the source.
pub(crate) fn summarize(error: &sqlx::Error) -> SqlError {
    apply(rules::for_error(error), "the server")
}

pub(crate) fn read_only(address: &str) -> SqlError {
    apply(rules::READ_ONLY, address)
}

pub(crate) fn missing_schema(address: &str) -> SqlError {
    apply(rules::MISSING_SCHEMA, address)
}

pub(crate) fn response_timeout(address: &str, timeout: Duration) -> SqlError {
    SqlError::unknown(format!("{address} did not respond within {timeout:.1?}"))
}

/// The error of a repeated write that cannot distinguish its own first copy from another client's change.
pub(crate) fn repeat_changed_nothing(address: &str) -> SqlError {
    SqlError::unknown(format!(
        "{address} closed a connection, so the outcome of a write is unknown"
    ))
}

/// The error of a write that has committed, but whose `check` has then failed with `error`.
pub(crate) fn check_failed(address: &str, check: &str, error: sqlx::Error) -> SqlError {
    let error = classify(address, error);
    SqlError::unknown(format!("cannot confirm a commit on {address}: {check} failed"))
        .with_code((error.outcome == Outcome::Rejected).then_some(Code::Unconfirmed))
        .with_source(Error::from(error))
}

/// The error of a write that was not sent, because an earlier one is waiting for its row.
pub(crate) fn row_locked(address: &str) -> SqlError {
    SqlError::rejected(format!(
        "cannot write to the key's row on {address}: it is locked, and an earlier write is still \
         waiting for it; look for an open transaction on the lock table, or a commit that hangs"
    ))
    .with_code(Code::PoolBusy)
}

/// The source of a refusal that kept the client from creating its lock table.
#[derive(Debug)]
struct TableWithheld;

impl fmt::Display for TableWithheld {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the lock table was not created")
    }
}

impl StdError for TableWithheld {}

/// The error of a statement whose table is missing because of `refusal`.
pub(crate) fn table_withheld(refusal: &Error) -> SqlError {
    SqlError::from_error(refusal, Outcome::Rejected).with_source(TableWithheld)
}

/// Replaces the error of [`table_withheld`] with the result for an empty table.
pub(crate) fn empty_if_withheld<T: Default>(result: Result<T, Error>) -> Result<T, Error> {
    match result {
        Err(Error::Configuration(failure))
            if failure.source().is_some_and(<dyn StdError>::is::<TableWithheld>) =>
        {
            Ok(T::default())
        }
        other => other,
    }
}

/// The error for a row that cannot be decoded.
pub(crate) fn malformed(error: sqlx::Error) -> Error {
    Error::configuration("the lock table contains data that is not in lockkit's format")
        .with_source(error)
}

/// How to report an error. The text follows the server's address in the message.
type Rule = (ErrorClass, Outcome, Option<Code>, &'static str);

fn apply((class, outcome, code, text): Rule, address: &str) -> SqlError {
    SqlError::new(class, outcome, format!("{address} {text}")).with_code(code)
}
