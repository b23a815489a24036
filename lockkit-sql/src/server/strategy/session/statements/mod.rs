//! Builds the SQL that a session sends for one claim.

pub(crate) mod advisory;
pub(crate) mod barrier;
pub(crate) mod batch;
pub(crate) mod for_update;
pub(crate) mod quiet;

use std::time::Duration;

use lockkit_core::Claim;

use self::advisory::AdvisorySql;
use self::batch::{StatementBatch, SuccessCondition};
use self::for_update::mysql::MySqlRowLocks;
use self::for_update::postgres::PostgresRowLocks;
use self::for_update::{ForUpdateSql, LockOwner};
use crate::common::strategy::Strategy;
use crate::common::table::TableName;
use crate::server::config::options::SqlOptions;
use crate::server::driver::connection::SessionSettings;
use crate::server::format::dialect::{Dialect, IS_PRIMARY};

/// A transaction-local PostgreSQL setting with the claim token. It identifies the transaction
/// behind a pooler, and shows that the wait for an advisory lock succeeded.
const CLAIM: &str = "lockkit.claim";

/// How long a statement waits for the lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LockTimeout {
    NoWait,
    Slice {
        length: Duration,
        /// Whether to catch the timeout in the server; see [`quiet`].
        quiet: bool,
    },
}

/// The SQL builder of either strategy.
#[derive(Debug)]
pub(crate) enum LockStatements {
    ForUpdate(Box<dyn ForUpdateSql>),
    Advisory(AdvisorySql),
}

impl LockStatements {
    pub(crate) fn new(dialect: Dialect, options: &SqlOptions, table: TableName) -> Self {
        match (options.strategy, dialect) {
            (Strategy::Advisory, _) => {
                Self::Advisory(AdvisorySql { dialect, table, names: options.names })
            }
            (_, Dialect::Postgres) => Self::ForUpdate(Box::new(PostgresRowLocks(table))),
            (_, Dialect::MySql) => Self::ForUpdate(Box::new(MySqlRowLocks(table))),
        }
    }

    /// Releases whatever a failed or cancelled acquire has locked.
    pub(crate) fn undo(&self, claim: &Claim) -> StatementBatch {
        match self {
            Self::ForUpdate(sql) => sql.undo(claim),
            Self::Advisory(sql) => sql.undo(),
        }
    }

    /// Checks that the session still holds the lock.
    pub(crate) fn check(&self, claim: &Claim, owner: LockOwner) -> StatementBatch {
        match self {
            Self::ForUpdate(sql) => sql.check(owner),
            Self::Advisory(sql) => sql.check(claim),
        }
    }
}

/// The result of [`check_held`] if the lock is held, but commits may depend on another server.
pub(crate) const NEEDS_COMMIT: i64 = 2;

/// The result of [`check_held`] if the session that ran it does not hold the lock.
pub(crate) const NOT_HELD: i64 = -1;

/// Succeeds if the condition `held` is true and the server is writable.
pub(crate) fn check_held(dialect: Dialect, held: &str) -> StatementBatch {
    let text = match dialect {
        Dialect::Postgres => format!(
            "SELECT CASE WHEN ({held}) IS NOT TRUE THEN {NOT_HELD} \
             WHEN current_setting('default_transaction_read_only') = 'on' THEN 0::bigint \
             WHEN current_setting('synchronous_standby_names') = '' THEN 1 ELSE {NEEDS_COMMIT} END"
        ),
        Dialect::MySql => {
            format!("SELECT IF({held}, IF({IS_PRIMARY}, {NEEDS_COMMIT}, 0), {NOT_HELD})")
        }
    };
    StatementBatch::new(text, SuccessCondition::Positive)
}

/// Converts a TTL to a PostgreSQL timeout: milliseconds, up to about 24 days.
pub(crate) fn millis(ttl: Duration) -> i32 {
    i32::try_from(ttl.as_millis()).unwrap_or(i32::MAX).max(1)
}

/// Makes MySQL end a session that is idle for `ttl`, rounded up to seconds. Disables MariaDB's
/// idle-transaction timeouts, which could end it sooner.
pub(crate) fn mysql_idle_timeout(ttl: Duration) -> SessionSettings {
    let seconds = ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0);
    SessionSettings {
        text: format!(
            "SET SESSION wait_timeout = {seconds} /*M! , SESSION idle_transaction_timeout = 0, \
             SESSION idle_readonly_transaction_timeout = 0, SESSION idle_write_transaction_timeout = 0 */"
        ),
        idle_timeout: Some(Duration::from_secs(seconds)),
        guard: None,
    }
}
