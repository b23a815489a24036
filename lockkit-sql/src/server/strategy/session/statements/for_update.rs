//! Builds the SQL for row locks.
//!
//! A key has these rows:
//!
//! - `part = 0` stores the last fencing token.
//! - `part = 1` is the *gate*. Writers lock it exclusively; readers and permits lock it in shared
//!   mode. Its `fence` column stores the key's permit limit, or 0 for readers and writers. The
//!   limit can only change while the gate is unlocked, which keeps incompatible modes apart.
//! - `part >= 2` are the *slots*, one per permit. Each permit holder locks one exclusively.
//!
//! Permits are rows rather than a counter, because a crash would leave a counter wrong.

use lockkit_core::{Claim, Error, Key, Mode, Result};

use super::batch::{StatementBatch, SuccessCondition};
use super::pooled::local_settings;
use super::quiet::catch_timeout;
use super::{CLAIM, LockTimeout, check_held, millis, mysql_idle_timeout, with_timeout};
use crate::common::table::{TableName, encode_mode};
use crate::server::driver::connection::{QueryResult, Row, SessionSettings};
use crate::server::error::malformed;
use crate::server::format::advisory_key;
use crate::server::format::barrier::Barrier;
use crate::server::format::dialect::{Dialect, WRITABLE, server_id, session_id};
use crate::server::format::hex::literal;

/// The highest permit limit. Each holder needs a connection, and few servers accept more.
const MAX_PERMITS: u32 = 1000;

/// Selects PostgreSQL 17's `transaction_timeout` if it is set. That timeout must be disabled,
/// because it would abort the transaction and free the lock despite renewals.
const TRANSACTION_TIMEOUT: &str =
    "FROM pg_settings WHERE name = 'transaction_timeout' AND setting <> '0'";

#[derive(Debug)]
pub(crate) struct ForUpdateSql {
    pub(crate) dialect: Dialect,
    pub(crate) table: TableName,
}

/// The [`server_id`] and [`session_id`] of a row lock. Both are 0 for an advisory lock, whose holder
/// the server can name.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LockOwner {
    pub(crate) server: i64,
    session: i64,
}

impl LockOwner {
    /// Reads the row of a lock query.
    pub(crate) fn read(row: Option<&Row>) -> Result<Self> {
        let int = |column| row.map_or(Ok(0), |row| row.int(column)).map_err(malformed);
        Ok(Self { server: int(1)?, session: int(2)? })
    }
}

/// The value that the gate stores for claims of this mode.
pub(crate) fn permit_limit(mode: Mode) -> Result<i64> {
    match encode_mode(mode)? {
        limit if limit > i64::from(MAX_PERMITS) => Err(Error::configuration(format!(
            "strategy `for-update` supports at most {MAX_PERMITS} permits, because each holder needs its \
             own connection; use `table` for more"
        ))),
        limit => Ok(limit.max(0)),
    }
}

impl ForUpdateSql {
    /// PostgreSQL prepares the most common lock query, which takes as long to plan as to run. MySQL
    /// disables autocommit to save a `BEGIN`, and uses `READ COMMITTED` so that a query for a
    /// missing row takes no gap lock, which would block other clients' inserts.
    pub(crate) fn settings(&self, claim: &Claim) -> SessionSettings {
        let table = self.table.as_str();
        let columns = self.columns();
        match self.dialect {
            Dialect::Postgres => SessionSettings {
                text: format!(
                    "SET idle_in_transaction_session_timeout = {}; \
                     SELECT set_config(name, '0', false) {TRANSACTION_TIMEOUT}; \
                     DEALLOCATE ALL; PREPARE lockkit_gate (bytea) AS SELECT {columns} FROM \"{table}\" \
                     WHERE name = $1 AND part = 1 AND fence = 0 FOR UPDATE SKIP LOCKED",
                    millis(claim.ttl)
                ),
                ..SessionSettings::default()
            },
            Dialect::MySql => {
                let limit = mysql_idle_timeout(claim.ttl);
                let level = "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED";
                SessionSettings {
                    text: format!("{level}; {}; SET autocommit = 0", limit.text),
                    ..limit
                }
            }
        }
    }

    /// Acquires the lock. PostgreSQL returns the transaction's ID. A `pooled` session has no
    /// [`settings`](Self::settings), so they are applied to the transaction instead.
    pub(crate) fn acquire(
        &self,
        claim: &Claim,
        wait: LockTimeout,
        pooled: bool,
    ) -> Result<StatementBatch> {
        let permit_limit = permit_limit(claim.mode)?;
        // No statement can wait for any one of several rows, so a waiter picks one slot at random.
        let slot = (permit_limit != 0 && wait != LockTimeout::NoWait)
            .then(|| fastrand::i64(2..=permit_limit + 1));
        let query = |wait| match permit_limit {
            0 => self.lock_gate(claim, wait),
            _ => self.lock_gate_and_slot(claim, permit_limit, slot, wait),
        };
        let mut text = match (self.dialect, wait) {
            (Dialect::MySql, _) => query(wait),
            _ if Self::is_prepared(claim, wait) && !pooled => {
                format!("BEGIN; EXECUTE lockkit_gate({})", self.name(&claim.key))
            }
            (_, LockTimeout::NoWait) => format!("BEGIN; {}", query(wait)),
            (_, LockTimeout::Slice { length, quiet: false }) => {
                format!("BEGIN; {}", with_timeout(&query(wait), length))
            }
            // A `DO` block returns nothing, so a query that does not wait reports the outcome. It
            // does not skip the rows that its own transaction has locked.
            (_, LockTimeout::Slice { length, quiet: true }) => {
                let block =
                    catch_timeout(&format!("PERFORM FROM ({}) AS wait", query(wait)), "NULL");
                format!("BEGIN; {}; {}", with_timeout(&block, length), query(LockTimeout::NoWait))
            }
        };
        if pooled {
            text = format!("{text}; {}", local_settings(claim));
        }
        let both = permit_limit != 0 && self.dialect == Dialect::MySql;
        Ok(StatementBatch::new(text, SuccessCondition::RowCount(if both { 2 } else { 1 })))
    }

    /// Whether the prepared lock query applies.
    pub(crate) fn is_prepared(claim: &Claim, wait: LockTimeout) -> bool {
        claim.mode == Mode::Exclusive && wait == LockTimeout::NoWait
    }

    /// Extracts `AcquiredLock::mark` from the result of a lock query.
    pub(crate) fn mark(&self, claim: &Claim, wait: LockTimeout, result: &QueryResult) -> i64 {
        match self.dialect {
            Dialect::MySql if !Self::is_prepared(claim, wait) => 0,
            _ => result.number(),
        }
    }

    /// Locks the gate for a reader or writer.
    fn lock_gate(&self, claim: &Claim, wait: LockTimeout) -> String {
        let select = self.select(wait);
        let columns = self.columns();
        let gate = self.gate(&claim.key);
        let intent = match claim.mode {
            Mode::Shared => self.unless_a_writer_waits(&claim.key, wait),
            _ => String::new(),
        };
        let locking = self.locking(claim.mode);
        let skip = skip(wait);
        format!("{select} {columns} {gate} AND fence = 0{intent} {locking}{skip}")
    }

    /// Locks the gate and `slot`, or any free slot.
    ///
    /// PostgreSQL rewrites the list of a row's shared lockers whenever a locker is added, so its
    /// statement locks the gate only after getting a slot.
    fn lock_gate_and_slot(
        &self,
        claim: &Claim,
        limit: i64,
        slot: Option<i64>,
        wait: LockTimeout,
    ) -> String {
        let columns = self.columns();
        let from = self.from();
        let name = self.name(&claim.key);
        let locking = self.locking(Mode::Exclusive);
        let share = self.locking(Mode::Shared);
        let which = match slot {
            Some(slot) => format!("= {slot}"),
            None => format!("BETWEEN 2 AND {} LIMIT 1", limit + 1),
        };
        let select = self.select(wait);
        let skip = skip(wait);
        let slot = format!("{from} WHERE name = {name} AND part {which} {locking}{skip}");
        match self.dialect {
            // Table names are lower case, so `Slot` cannot shadow the lock table.
            Dialect::Postgres => format!(
                "WITH \"Slot\" AS MATERIALIZED (SELECT part {slot}) SELECT {columns} {from} AS gate, \"Slot\" \
                 WHERE gate.name = {name} AND gate.part = 1 AND gate.fence = {limit} \
                 {share} OF gate SKIP LOCKED"
            ),
            Dialect::MySql => {
                let gate = self.gate(&claim.key);
                format!(
                    "SELECT {columns} {gate} AND fence = {limit} {share} SKIP LOCKED; \
                     {select} {columns} {slot}"
                )
            }
        }
    }

    /// Checks that the request runs in the transaction that acquired the lock. If a proxy sent it to
    /// another session, the server would end the lock's own session as idle.
    pub(crate) fn check(&self, LockOwner { server, session }: LockOwner) -> StatementBatch {
        let is_owner = match self.dialect {
            Dialect::Postgres => format!("txid_current_if_assigned() = {session}"),
            Dialect::MySql => format!("CONNECTION_ID() = {session} /*M! AND @@in_transaction */"),
        };
        check_held(self.dialect, &format!("{is_owner} AND {} = {server}", server_id(self.dialect)))
    }

    /// Releases the lock. The response shows whether the session held it.
    pub(crate) fn release(&self, claim: &Claim, pooled: bool) -> StatementBatch {
        if self.dialect == Dialect::Postgres && pooled {
            return StatementBatch::new(
                format!("SHOW {CLAIM}; ROLLBACK"),
                SuccessCondition::Text(claim.token.to_string()),
            );
        }
        StatementBatch::new("ROLLBACK", SuccessCondition::Always)
    }

    /// `SELECT`, with a statement timeout for MySQL and MariaDB. Each treats the other's syntax as
    /// a comment.
    fn select(&self, wait: LockTimeout) -> String {
        match (self.dialect, wait) {
            (Dialect::MySql, LockTimeout::Slice { length: slice, .. }) => format!(
                "/*M! SET STATEMENT max_statement_time = {:.3} FOR */ \
                 SELECT /*+ MAX_EXECUTION_TIME({}) */",
                slice.as_secs_f64(),
                slice.as_millis().max(1)
            ),
            _ => "SELECT".to_owned(),
        }
    }

    fn locking(&self, mode: Mode) -> &'static str {
        match (self.dialect, mode) {
            (_, Mode::Exclusive) => "FOR UPDATE",
            (Dialect::Postgres, _) => "FOR SHARE",
            (Dialect::MySql, _) => "/*M! LOCK IN SHARE MODE */ /*!80000 FOR SHARE */",
        }
    }

    /// Keeps a reader from overtaking a waiting writer, which has stored an intent marker in PostgreSQL
    /// or closed the [`Barrier`] in MySQL. A reader that waits has already passed the barrier.
    fn unless_a_writer_waits(&self, key: &Key, wait: LockTimeout) -> String {
        match self.dialect {
            Dialect::Postgres => {
                let from = self.from();
                let name = self.name(key);
                format!(
                    " AND NOT EXISTS (SELECT {from} WHERE name = {name} AND part = 0 \
                     AND closed > now())"
                )
            }
            Dialect::MySql if wait == LockTimeout::NoWait => {
                format!(" AND {}", self.barrier(key).is_open())
            }
            Dialect::MySql => String::new(),
        }
    }

    /// MySQL only.
    pub(super) fn barrier(&self, key: &Key) -> Barrier {
        Barrier::mysql(advisory_key::number(&self.table, key))
    }

    fn gate(&self, key: &Key) -> String {
        format!("{} WHERE name = {} AND part = 1", self.from(), self.name(key))
    }

    pub(super) fn from(&self) -> String {
        let table = self.table.as_str();
        match self.dialect {
            Dialect::Postgres => format!("FROM \"{table}\""),
            Dialect::MySql => format!("FROM `{table}`"),
        }
    }

    /// The columns that a lock query returns: the [`mark`](Self::mark) and the [`LockOwner`].
    fn columns(&self) -> String {
        let mark = match self.dialect {
            Dialect::Postgres => "txid_current()",
            Dialect::MySql => WRITABLE,
        };
        format!("{mark}, {}, {}", server_id(self.dialect), session_id(self.dialect))
    }

    pub(super) fn name(&self, key: &Key) -> String {
        literal(self.dialect, key.as_str().as_bytes())
    }
}

fn skip(wait: LockTimeout) -> &'static str {
    match wait {
        LockTimeout::NoWait => " SKIP LOCKED",
        LockTimeout::Slice { .. } => "",
    }
}
