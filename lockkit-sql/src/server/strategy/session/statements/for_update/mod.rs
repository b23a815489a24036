//! Builds the SQL for row locks. Each dialect has its complete statements in one file.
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

pub(crate) mod failure;
pub(crate) mod mysql;
pub(crate) mod postgres;

use std::fmt::Debug;

use lockkit_core::{Claim, Error, Mode, Result};

use super::LockTimeout;
use super::batch::StatementBatch;
use crate::common::table::encode_mode;
use crate::server::driver::connection::{Row, SessionSettings};
use crate::server::error::malformed;

/// The highest permit limit. Each holder needs a connection, and few servers accept more.
const MAX_PERMITS: u32 = 1000;

/// The statements of one dialect, for a claim whose mode has passed [`check_mode`].
pub(crate) trait ForUpdateSql: Debug + Send + Sync {
    fn settings(&self, claim: &Claim) -> SessionSettings;

    /// Acquires the lock. A row of the result has the [`LockOwner`], after the transaction's ID in
    /// PostgreSQL.
    ///
    /// A session is `pooled` only in PostgreSQL. It then has no [`settings`](Self::settings), so they
    /// are applied to the transaction instead.
    fn acquire(&self, claim: &Claim, wait: LockTimeout, pooled: bool) -> StatementBatch;

    /// Checks that the request runs in the transaction that acquired the lock. If a proxy sent it to
    /// another session, the server would end the lock's own session as idle.
    fn check(&self, owner: LockOwner) -> StatementBatch;

    /// Rolls back a failed [`acquire`](Self::acquire), and reads the state of the key's rows for
    /// [`LockFailure::read`](failure::LockFailure::read).
    fn undo(&self, claim: &Claim) -> StatementBatch;

    /// Creates the missing slots. It reads without locking, so holders do not block it.
    fn create_slots(&self, claim: &Claim) -> StatementBatch;

    /// Succeeds if another transaction has deleted the gate or a slot, even if it has not committed
    /// yet. Holders neither block it nor make it succeed.
    fn detect_sweep(&self, claim: &Claim) -> StatementBatch;
}

/// Identifies the server of a row lock, and its transaction (PostgreSQL) or session (MySQL). Both are
/// 0 for an advisory lock, whose holder the server can name.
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

/// Rejects a mode that row locks cannot provide.
pub(crate) fn check_mode(mode: Mode) -> Result<()> {
    if encode_mode(mode)? <= i64::from(MAX_PERMITS) {
        return Ok(());
    }
    Err(Error::configuration(format!(
        "strategy `for-update` supports at most {MAX_PERMITS} permits, because each holder needs its \
         own connection; use `table` for more"
    )))
}

/// The value that the gate stores for claims of this mode.
pub(crate) fn permit_limit(mode: Mode) -> i64 {
    if let Mode::Permit { limit } = mode { i64::from(limit.get()) } else { 0 }
}

/// Whether the prepared lock query applies.
pub(crate) fn is_prepared(claim: &Claim, wait: LockTimeout) -> bool {
    claim.mode == Mode::Exclusive && wait == LockTimeout::NoWait
}

/// The condition on `part` for the slot of a permit, or `None` for another mode. No statement can
/// wait for any one of several rows, so a waiter picks one slot at random.
fn choose_slots(mode: Mode, wait: LockTimeout) -> Option<String> {
    match (permit_limit(mode), wait) {
        (0, _) => None,
        (limit, LockTimeout::NoWait) => Some(format!("BETWEEN 2 AND {} LIMIT 1", limit + 1)),
        (limit, LockTimeout::Slice { .. }) => Some(format!("= {}", fastrand::i64(2..=limit + 1))),
    }
}

fn skip_locked(wait: LockTimeout) -> &'static str {
    if wait == LockTimeout::NoWait { " SKIP LOCKED" } else { "" }
}

#[cfg(test)]
mod tests;
