//! Classifies driver errors: what the application sees, and whether the statement can be retried.

use std::io::ErrorKind;
use std::time::Duration;

use lockkit_core::Error;
use lockkit_core::support::ErrorClass::{Configuration, Permission, Unavailable};
use lockkit_core::support::Outcome::{NotSent, Rejected, Unknown};
use lockkit_core::support::{BackendError, ErrorClass, Outcome};

/// A failed request. The connection remains usable only if the outcome is [`Rejected`].
///
/// [`NotSent`] includes errors with which a server declines to serve at all, for example because it
/// is read-only or shutting down. The statement can then be sent on another connection.
pub(crate) type SqlError = BackendError<Code>;

/// The rejections that this crate reacts to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Code {
    /// A deadlock, a serialization failure, or a row lock that MySQL could not get.
    Conflict,
    /// A cancellation, a statement timeout, or PostgreSQL's `lock_timeout`.
    Cancelled,
    MissingTable,
    /// Another client created the same table or sequence concurrently.
    AlreadyExists,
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
    let rule = match server_code(&error) {
        Some(code) if code.len() == 5 => postgres_rule(&code),
        Some(code) => mysql_rule(&code),
        None => driver_rule(&error),
    };
    apply(rule, address).with_source(error)
}

pub(crate) fn read_only(address: &str) -> SqlError {
    apply(READ_ONLY, address)
}

pub(crate) fn response_timeout(address: &str, timeout: Duration) -> SqlError {
    SqlError::unknown(format!("{address} did not respond within {timeout:?}"))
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

const CONFLICT: Rule = (
    Unavailable,
    Rejected,
    Some(Code::Conflict),
    "aborted the statement: deadlock, lock wait timeout or serialization failure",
);
const CANCELLED: Rule = (
    Unavailable,
    Rejected,
    Some(Code::Cancelled),
    "cancelled the statement; check its statement timeout",
);
const TERMINATED: Rule = (Unavailable, NotSent, None, "terminated the connection");
const DISCONNECTED: Rule = (Unavailable, Unknown, None, "is unreachable or dropped the connection");
const TOO_MANY_CONNECTIONS: Rule =
    (Unavailable, NotSent, None, "has no connection left; raise `max_connections` or lower `pool`");
const READ_ONLY: Rule =
    (Unavailable, NotSent, None, "is a replica or is read-only; connect to the primary");
const MISSING_TABLE: Rule =
    (Configuration, Rejected, Some(Code::MissingTable), "has no lock table");
const LOGIN_FAILED: Rule = (Permission, Rejected, None, "rejected the user name or password");
const ACCESS_DENIED: Rule =
    (Permission, Rejected, None, "denied access: the user lacks a required privilege");
const MISSING_DATABASE: Rule = (Configuration, Rejected, None, "has no such database");
const DISK_FULL: Rule = (Unavailable, Rejected, None, "has no disk space left");
const WRONG_TABLE: Rule = (
    Configuration,
    Rejected,
    None,
    "rejected the statement; check that `table` names a table with lockkit's schema",
);
const TLS_FAILED: Rule =
    (Configuration, Rejected, None, "failed the TLS handshake; check `sslmode` and `tls_ca`");
const OTHER: Rule = (Unavailable, Rejected, None, "rejected the request");

/// PostgreSQL's SQLSTATE or MySQL's error number.
fn server_code(error: &sqlx::Error) -> Option<String> {
    let database = error.as_database_error()?;
    if let Some(mysql) = database.try_downcast_ref::<sqlx::mysql::MySqlDatabaseError>() {
        return Some(mysql.number().to_string());
    }
    database.code().map(std::borrow::Cow::into_owned)
}

fn driver_rule(error: &sqlx::Error) -> Rule {
    match error {
        sqlx::Error::Io(io) => match io.kind() {
            ErrorKind::ConnectionRefused => {
                (Unavailable, NotSent, None, "refused the connection: is the server running?")
            }
            // rustls reports a rejected certificate as an I/O error.
            ErrorKind::InvalidData => TLS_FAILED,
            _ => DISCONNECTED,
        },
        sqlx::Error::Tls(_) => TLS_FAILED,
        sqlx::Error::Configuration(_) => {
            (Configuration, Rejected, None, "cannot be reached with these connection options")
        }
        sqlx::Error::ColumnDecode { .. }
        | sqlx::Error::ColumnIndexOutOfBounds { .. }
        | sqlx::Error::Decode(_) => {
            (Configuration, Rejected, None, "returned data that is not in lockkit's format")
        }
        _ => (Unavailable, Unknown, None, "did not complete the request"),
    }
}

/// See <https://www.postgresql.org/docs/current/errcodes-appendix.html>.
fn postgres_rule(code: &str) -> Rule {
    match code {
        "40001" | "40P01" | "40003" => CONFLICT,
        "55P03" => (Unavailable, Rejected, Some(Code::Cancelled), "timed out waiting for a lock"),
        "57014" => CANCELLED,
        "57P01" | "57P02" | "57P05" | "25P03" | "25P04" => TERMINATED,
        // A failed transaction has lost its row locks.
        "25P02" => (Unavailable, NotSent, None, "aborted the transaction"),
        "57P03" => (Unavailable, NotSent, None, "is starting up or shutting down"),
        "53300" => TOO_MANY_CONNECTIONS,
        "25006" => READ_ONLY,
        // A prepared statement is missing or belongs to another client.
        "26000" | "42P05" => {
            (Unavailable, NotSent, None, "switched sessions, like an undetected transaction pooler")
        }
        "42P01" => MISSING_TABLE,
        "23505" | "42P07" | "42710" => {
            (Configuration, Rejected, Some(Code::AlreadyExists), "found a duplicate key or object")
        }
        "28P01" | "28000" => LOGIN_FAILED,
        "42501" => ACCESS_DENIED,
        "3D000" => MISSING_DATABASE,
        "3F000" => (Configuration, Rejected, None, "has no such schema (see `schema`)"),
        "53100" => DISK_FULL,
        _ => match &code[..2] {
            "08" => DISCONNECTED,
            "53" | "57" | "58" | "XX" => {
                (Unavailable, Rejected, None, "is temporarily unavailable")
            }
            "42" | "22" | "23" | "0A" => WRONG_TABLE,
            _ => OTHER,
        },
    }
}

/// See <https://dev.mysql.com/doc/mysql-errors/8.0/en/server-error-reference.html>.
fn mysql_rule(code: &str) -> Rule {
    match code {
        // Deadlock, lock wait timeout, row changed since it was read, cluster conflict, `NOWAIT`.
        "1213" | "1205" | "1020" | "3101" | "3572" => CONFLICT,
        "1317" | "3024" | "1969" => CANCELLED,
        "1053" | "1927" | "4031" => TERMINATED,
        "1040" | "1203" | "1226" => TOO_MANY_CONNECTIONS,
        "1290" | "1836" | "1792" => READ_ONLY,
        "1047" => (Unavailable, NotSent, None, "is not synchronized with its cluster"),
        "1665" => (
            Configuration,
            Rejected,
            None,
            "cannot write at READ COMMITTED with binlog_format=STATEMENT; use ROW or MIXED",
        ),
        "1146" => MISSING_TABLE,
        "1050" => (Unavailable, Rejected, Some(Code::AlreadyExists), "already has the table"),
        // 1524: MySQL assigns an unknown user a decoy authentication plugin, which may be disabled.
        "1045" | "1698" | "1524" => LOGIN_FAILED,
        "1044" | "1142" | "1143" | "1227" | "1370" => ACCESS_DENIED,
        "1049" | "1046" => MISSING_DATABASE,
        "1021" | "1114" => DISK_FULL,
        "1054" | "1064" | "1136" | "1292" | "1364" | "1366" | "1406" => WRONG_TABLE,
        _ => OTHER,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conflicts_and_lock_timeouts_are_retried() {
        for (rule, code) in [
            (postgres_rule("40001"), Code::Conflict),
            (postgres_rule("40P01"), Code::Conflict),
            (postgres_rule("55P03"), Code::Cancelled),
            (mysql_rule("1213"), Code::Conflict),
            (mysql_rule("1205"), Code::Conflict),
        ] {
            let error = apply(rule, "host");
            assert!(error.is_transient(), "{error}");
            assert_eq!((error.outcome, error.code), (Rejected, Some(code)), "{error}");
        }
    }

    #[test]
    fn permanent_errors_are_not_retryable() {
        assert_eq!(postgres_rule("28P01").0, Permission);
        assert_eq!(postgres_rule("42703").0, Configuration);
        assert_eq!(mysql_rule("1045").0, Permission);
        assert_eq!(mysql_rule("1054").0, Configuration);
    }
}
