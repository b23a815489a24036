//! The statements of row locks for MySQL and MariaDB. Each server treats the other's syntax as a
//! comment.

use lockkit_core::{Claim, Key, Mode};

use super::{ForUpdateSql, LockOwner, choose_slots, permit_limit, skip_locked};
use crate::common::table::TableName;
use crate::server::driver::connection::SessionSettings;
use crate::server::format::advisory_key;
use crate::server::format::barrier::Barrier;
use crate::server::format::dialect::Dialect::MySql;
use crate::server::format::dialect::{MYSQL_SESSION_ID, WRITABLE, server_id};
use crate::server::format::hex::literal;
use crate::server::format::session::is_old;
use crate::server::strategy::session::statements::batch::{StatementBatch, SuccessCondition};
use crate::server::strategy::session::statements::{LockTimeout, check_held, mysql_idle_timeout};

const SERVER_ID: &str = server_id(MySql);
const IS_OLD: &str = is_old(MySql);
const FOR_SHARE: &str = "/*M! LOCK IN SHARE MODE */ /*!80000 FOR SHARE */";

#[derive(Debug)]
pub(crate) struct MySqlRowLocks(pub(crate) TableName);

impl ForUpdateSql for MySqlRowLocks {
    /// Disables autocommit to save a `BEGIN`. Uses `READ COMMITTED` so that a query for a missing row
    /// takes no gap lock, which would block other clients' inserts.
    fn settings(&self, claim: &Claim) -> SessionSettings {
        let idle = mysql_idle_timeout(claim.ttl);
        let text = format!(
            "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED; {}; SET autocommit = 0",
            idle.text
        );
        SessionSettings { text, ..idle }
    }

    fn acquire(&self, claim: &Claim, wait: LockTimeout, _pooled: bool) -> StatementBatch {
        let table = self.0.as_str();
        let name = name(&claim.key);
        let limit = permit_limit(claim.mode);
        let select = select_within(wait);
        let skip = skip_locked(wait);
        let columns = format!("{WRITABLE}, {SERVER_ID}, {MYSQL_SESSION_ID}");

        let text = match choose_slots(claim.mode, wait) {
            Some(slots) => format!(
                "SELECT {columns} FROM `{table}` \
                 WHERE name = {name} AND part = 1 AND fence = {limit} {FOR_SHARE} SKIP LOCKED; \
                 {select} {columns} FROM `{table}` \
                 WHERE name = {name} AND part {slots} FOR UPDATE{skip}"
            ),
            // A reader must not overtake a waiting writer, which has closed the barrier.
            None if claim.mode == Mode::Shared && wait == LockTimeout::NoWait => format!(
                "SELECT {columns} FROM `{table}` \
                 WHERE name = {name} AND part = 1 AND fence = 0 AND {} {FOR_SHARE} SKIP LOCKED",
                Barrier::mysql(advisory_key::number(&self.0, &claim.key)).is_open
            ),
            // A reader that waits has already passed the barrier.
            None if claim.mode == Mode::Shared => format!(
                "{select} {columns} FROM `{table}` \
                 WHERE name = {name} AND part = 1 AND fence = 0 {FOR_SHARE}"
            ),
            None => format!(
                "{select} {columns} FROM `{table}` \
                 WHERE name = {name} AND part = 1 AND fence = 0 FOR UPDATE{skip}"
            ),
        };
        StatementBatch::new(text, SuccessCondition::RowCount(if limit == 0 { 1 } else { 2 }))
    }

    fn check(&self, LockOwner { server, session }: LockOwner) -> StatementBatch {
        let held = format!(
            "CONNECTION_ID() = {session} /*M! AND @@in_transaction */ AND {SERVER_ID} = {server}"
        );
        check_held(MySql, &held)
    }

    /// The query starts a transaction implicitly, because autocommit is off.
    fn undo(&self, claim: &Claim) -> StatementBatch {
        let table = self.0.as_str();
        let name = name(&claim.key);
        let last = permit_limit(claim.mode) + 1;
        StatementBatch::unconditional(format!(
            "ROLLBACK; SELECT COUNT(CASE part WHEN 1 THEN 1 END), \
             COALESCE(MAX(CASE part WHEN 1 THEN fence END), 0), \
             COUNT(CASE WHEN part > 1 THEN 1 END), \
             COUNT(CASE WHEN part > 0 AND {IS_OLD} THEN 1 END), \
             COALESCE(MAX(CASE part WHEN 0 THEN fence END), 0) \
             FROM `{table}` WHERE name = {name} AND part BETWEEN 0 AND {last}; COMMIT"
        ))
    }

    /// If it fails, its transaction stays open and keeps its row locks.
    ///
    /// When an insert finds a duplicate, MySQL locks that row, and lock queries then skip a free
    /// slot. Creators therefore take turns by locking the token row first, so that each sees the
    /// slots of the previous one. A token of 0 means the same as a missing token row.
    fn create_slots(&self, claim: &Claim) -> StatementBatch {
        let table = self.0.as_str();
        let name = name(&claim.key);
        let last = permit_limit(claim.mode) + 1;
        StatementBatch::unconditional(format!(
            "INSERT INTO `{table}` VALUES ({name}, 0, 0, UNIX_TIMESTAMP()) \
             ON DUPLICATE KEY UPDATE fence = fence; \
             /*M! SET STATEMENT innodb_lock_wait_timeout = 0 FOR */ \
             INSERT IGNORE INTO `{table}` WITH RECURSIVE p AS \
             (SELECT 2 AS part UNION ALL SELECT part + 1 FROM p WHERE part < {last}) \
             SELECT {name}, part, 0, UNIX_TIMESTAMP() FROM p WHERE NOT EXISTS \
             (SELECT 1 FROM `{table}` AS o WHERE o.name = {name} AND o.part = p.part); COMMIT"
        ))
    }

    /// The isolation level applies to one transaction.
    fn detect_sweep(&self, claim: &Claim) -> StatementBatch {
        let table = self.0.as_str();
        let name = name(&claim.key);
        let last = permit_limit(claim.mode) + 1;
        let text = format!(
            "SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED; SELECT {last} - COUNT(*) \
             FROM `{table}` WHERE name = {name} AND part BETWEEN 1 AND {last}; COMMIT"
        );
        StatementBatch::new(text, SuccessCondition::Positive)
    }
}

/// `SELECT`, with a statement timeout if it waits.
fn select_within(wait: LockTimeout) -> String {
    let LockTimeout::Slice { length, .. } = wait else { return "SELECT".to_owned() };
    format!(
        "/*M! SET STATEMENT max_statement_time = {:.3} FOR */ SELECT /*+ MAX_EXECUTION_TIME({}) */",
        length.as_secs_f64(),
        length.as_millis().max(1)
    )
}

fn name(key: &Key) -> String {
    literal(MySql, key.as_str().as_bytes())
}
