//! The SQL dialects, and expressions that several strategies use.

use std::time::Duration;

/// How long a statement waits for a row lock. lockkit's statements are short, and this is MySQL's minimum.
pub(crate) const LOCK_WAIT_TIMEOUT: Duration = Duration::from_secs(1);

/// PostgreSQL applies its timeout twice: to the queue for a row, and then to the row. A write that takes
/// longer is not waiting for its row.
pub(crate) const MAX_ROW_WAIT: Duration = LOCK_WAIT_TIMEOUT.saturating_mul(2);

/// A MySQL expression that evaluates to 1 on a writable server and fails with an overflow
/// otherwise. An expression cannot raise an error with `SIGNAL`, and a false condition would look
/// like a busy key or a lost claim. MariaDB 12 uses `OFF` for 0.
///
/// It also makes `binlog_format=MIXED` log rows. A write without it would be logged as text, and wait for
/// the replicas, even if it changes nothing.
pub(crate) const WRITABLE: &str =
    "((CAST(@@global.read_only AS CHAR) NOT IN ('0', 'OFF')) + ~0 > 0)";

/// A MySQL condition: the server accepts writes. MariaDB 12 uses `OFF` for 0.
pub(crate) const IS_PRIMARY: &str = "(CAST(@@global.read_only AS CHAR) IN ('0', 'OFF'))";

/// A PostgreSQL condition: the server has the current locks. A standby or a former primary is
/// read-only for everyone, so a client that `is_read_only` accepts a login that alone is restricted.
pub(crate) fn postgres_is_primary(is_read_only: bool) -> &'static str {
    if is_read_only {
        "(current_setting('transaction_read_only') = 'off' OR NOT pg_is_in_recovery() AND EXISTS \
         (SELECT FROM pg_settings WHERE name = 'default_transaction_read_only' \
         AND source IN ('user', 'database user', 'client')))"
    } else {
        // The setting is always on in a standby.
        "(current_setting('transaction_read_only') = 'off')"
    }
}

/// A PostgreSQL condition: the client's schema exists. `schema` is the validated value of `schema=`.
///
/// A missing table may be read as empty only if this is true, because lockkit never creates a schema.
/// The server reports the same error for a query whether its table or its schema is missing.
pub(crate) fn postgres_has_schema(schema: Option<&str>) -> String {
    match schema {
        Some(name) => format!("(to_regnamespace(quote_ident('{name}')) IS NOT NULL)"),
        None => "(current_schema() IS NOT NULL)".to_owned(),
    }
}

/// Keeps Pgpool-II from sending a PostgreSQL request to a standby, which has none of the session's
/// locks and may lag.
pub(crate) fn on_primary(mut sql: String) -> String {
    const HINT: &str = "/*NO LOAD BALANCE*/ ";
    if !sql.starts_with(HINT) {
        sql.insert_str(0, HINT);
    }
    sql
}

/// The SQL dialect of a server. `MySql` includes MariaDB: every statement runs on both.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Dialect {
    Postgres,
    MySql,
}

impl Dialect {
    /// The URL scheme, which is also the backend's name in labels and messages.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::MySql => "mysql",
        }
    }

    pub(crate) fn default_port(self) -> u16 {
        match self {
            Self::Postgres => 5432,
            Self::MySql => 3306,
        }
    }

    /// A condition that is always true and makes the transaction commit without waiting for the
    /// disk. Releases use it: if a crash loses a release, the claim still expires at its TTL.
    ///
    /// MySQL has no per-transaction equivalent.
    pub(crate) fn async_commit(self) -> &'static str {
        match self {
            Self::Postgres => " AND set_config('synchronous_commit', 'off', true) = 'off'",
            Self::MySql => "",
        }
    }
}

/// An expression for a positive number that distinguishes a server from its replicas.
pub(crate) const fn server_id(dialect: Dialect) -> &'static str {
    match dialect {
        Dialect::Postgres => "(date_part('epoch', pg_postmaster_start_time()) * 1000000)::bigint",
        Dialect::MySql => "CAST(@@global.server_id + 1 AS SIGNED)",
    }
}

/// A MySQL expression for a number that identifies the session within a server.
pub(crate) const MYSQL_SESSION_ID: &str = "CAST(CONNECTION_ID() AS SIGNED)";
