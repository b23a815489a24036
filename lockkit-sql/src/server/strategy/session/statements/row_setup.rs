//! Builds the SQL that finds out why a row lock failed, and creates missing rows.

use lockkit_core::{Claim, Mode, Result};

use super::batch::{StatementBatch, SuccessCondition};
use super::for_update::{ForUpdateSql, permit_limit};
use crate::common::table::decode_mode;
use crate::server::driver::connection::QueryResult;
use crate::server::error::malformed;
use crate::server::format::dialect::Dialect;
use crate::server::format::session::is_old;

/// Why a lock query did not acquire the lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LockFailure {
    /// Other claims hold the key.
    Held,
    /// The rows exist, but the key has no fencing token yet. Either its first grant is in progress,
    /// or a client that also tried to create the rows has locked them.
    NeverGranted,
    /// The rows exist and are old enough to be swept, so either a claim or a sweep has locked them.
    Sweepable,
    MissingGate,
    /// The gate's permit limit belongs to this incompatible mode.
    IncompatibleMode(Mode),
    MissingSlots,
}

impl ForUpdateSql {
    /// Rolls back a failed [`acquire`](Self::acquire), and reads the state of the key's rows.
    pub(crate) fn undo(&self, claim: &Claim) -> StatementBatch {
        let from = self.from();
        let name = self.name(&claim.key);
        let last = permit_limit(claim.mode).unwrap_or(0) + 1;
        let is_old = is_old(self.dialect);
        // MySQL starts a transaction implicitly, because autocommit is off.
        let commit = if self.dialect == Dialect::MySql { "; COMMIT" } else { "" };
        StatementBatch::new(
            format!(
                "ROLLBACK; SELECT COUNT(CASE part WHEN 1 THEN 1 END), \
                 COALESCE(MAX(CASE part WHEN 1 THEN fence END), 0), \
                 COUNT(CASE WHEN part > 1 THEN 1 END), \
                 COUNT(CASE WHEN part > 0 AND {is_old} THEN 1 END), \
                 COALESCE(MAX(CASE part WHEN 0 THEN fence END), 0) \
                 {from} WHERE name = {name} AND part BETWEEN 0 AND {last}{commit}"
            ),
            SuccessCondition::Always,
        )
    }

    /// Interprets the result of [`undo`](Self::undo).
    pub(crate) fn failure(claim: &Claim, result: &QueryResult) -> Result<LockFailure> {
        let Some(row) = result.rows.first() else { return Ok(LockFailure::MissingGate) };
        let read = || Ok((row.int(0)?, row.int(1)?, row.int(2)?, row.int(3)?, row.int(4)?));
        let (gates, stored_limit, slots, old_rows, last_token) = read().map_err(malformed)?;
        let permit_limit = permit_limit(claim.mode)?;
        Ok(match gates {
            0 => LockFailure::MissingGate,
            _ if stored_limit != permit_limit => {
                LockFailure::IncompatibleMode(decode_mode(stored_limit).unwrap_or_default())
            }
            _ if slots < permit_limit => LockFailure::MissingSlots,
            _ if old_rows > 0 => LockFailure::Sweepable,
            _ if last_token == 0 => LockFailure::NeverGranted,
            _ => LockFailure::Held,
        })
    }

    /// Creates the missing slots. It reads without locking, so holders do not block it. If it fails
    /// in MySQL, its transaction stays open and keeps its row locks.
    ///
    /// When an insert finds a duplicate, MySQL locks that row, and lock queries then skip a free
    /// slot. Creators therefore take turns by locking the token row first, so that each sees the
    /// slots of the previous one. A token of 0 means the same as a missing token row.
    pub(crate) fn create_slots(&self, claim: &Claim) -> Result<StatementBatch> {
        if self.dialect == Dialect::Postgres {
            return self.postgres_create_rows(claim);
        }
        let table = self.table.as_str();
        let name = self.name(&claim.key);
        let last = permit_limit(claim.mode)? + 1;
        let text = format!(
            "INSERT INTO `{table}` VALUES ({name}, 0, 0, UNIX_TIMESTAMP()) \
             ON DUPLICATE KEY UPDATE fence = fence; \
             /*M! SET STATEMENT innodb_lock_wait_timeout = 0 FOR */ \
             INSERT IGNORE INTO `{table}` WITH RECURSIVE p AS \
             (SELECT 2 AS part UNION ALL SELECT part + 1 FROM p WHERE part < {last}) \
             SELECT {name}, part, 0, UNIX_TIMESTAMP() FROM p WHERE NOT EXISTS \
             (SELECT 1 FROM `{table}` AS o WHERE o.name = {name} AND o.part = p.part); COMMIT"
        );
        Ok(StatementBatch::new(text, SuccessCondition::Always))
    }

    /// Succeeds if another transaction has deleted the gate or a slot, even if it has not committed
    /// yet. Holders neither block it nor make it succeed.
    pub(crate) fn detect_sweep(&self, claim: &Claim) -> Result<StatementBatch> {
        if self.dialect == Dialect::Postgres {
            return self.postgres_create_rows(claim);
        }
        let from = self.from();
        let name = self.name(&claim.key);
        let last = permit_limit(claim.mode)? + 1;
        // The isolation level applies to one transaction.
        let text = format!(
            "SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED; \
             SELECT {last} - COUNT(*) {from} WHERE name = {name} AND part BETWEEN 1 AND {last}; \
             COMMIT"
        );
        Ok(StatementBatch::new(text, SuccessCondition::Positive))
    }

    /// Creates the gate and slots that are missing, and succeeds if there were any. The insert waits
    /// for a transaction that has deleted or inserted a row, but not for one that only locks it.
    fn postgres_create_rows(&self, claim: &Claim) -> Result<StatementBatch> {
        let table = self.table.as_str();
        let name = self.name(&claim.key);
        let limit = permit_limit(claim.mode)?;
        let text = format!(
            "INSERT INTO \"{table}\" SELECT {name}, part, CASE part WHEN 1 THEN {limit} ELSE 0 END, \
             now() FROM generate_series(1, {limit} + 1) AS part ON CONFLICT DO NOTHING"
        );
        Ok(StatementBatch::new(text, SuccessCondition::Written))
    }
}
