//! Builds the SQL for advisory locks: `pg_advisory_lock` and `GET_LOCK`.
//!
//! An acquire that does not wait also generates and commits the fencing token, if locks have one.

use std::time::Duration;

use lockkit_core::{Claim, Key, Mode, Names, Result};

use super::batch::{StatementBatch, SuccessCondition};
use super::quiet::catch_timeout;
use super::{CLAIM, check_held, millis, mysql_idle_timeout};
use crate::common::table::TableName;
use crate::server::driver::connection::SessionSettings;
use crate::server::format::advisory_key::{self, AdvisoryId};
use crate::server::format::barrier::Barrier;
use crate::server::format::dialect::{Dialect, WRITABLE};
use crate::server::format::hex::literal;
use crate::server::format::raw_name;
use crate::server::format::session::mysql_fence;

#[derive(Debug)]
pub(crate) struct AdvisorySql {
    pub(crate) dialect: Dialect,
    pub(crate) table: TableName,
    pub(crate) names: Names,
}

impl AdvisorySql {
    pub(crate) fn settings(&self, claim: &Claim) -> SessionSettings {
        match self.dialect {
            // The acquire statement sets the idle timeout, without another round trip.
            Dialect::Postgres => SessionSettings::default(),
            Dialect::MySql => mysql_idle_timeout(claim.ttl),
        }
    }

    /// Acquires the lock and generates the fencing token under statement-based replication. The
    /// result of `GET_LOCK` goes through a variable, because replicas receive a variable's value
    /// but would call a function themselves. Other servers use a prepared statement.
    pub(crate) fn acquire(&self, claim: &Claim) -> StatementBatch {
        let name = self.name_literal(claim);
        let table = self.table.as_str();
        let key = literal(Dialect::MySql, claim.key.as_str().as_bytes());
        let fence = mysql_fence("@lockkit = 1", "0");
        let fence = fence.replace("{t}", table).replace("{key}", &key);
        StatementBatch::new(
            format!("SET @lockkit = {WRITABLE} AND GET_LOCK({name}, 0); {fence}"),
            SuccessCondition::Written,
        )
        .confirmed()
    }

    /// Acquires the lock if it is free, without a fencing token.
    pub(crate) fn try_lock(&self, claim: &Claim) -> StatementBatch {
        let text = match self.dialect {
            Dialect::Postgres => {
                let mut lock = self.call("try_advisory_lock", claim);
                if claim.mode == Mode::Shared {
                    lock = format!("CASE WHEN {} THEN {lock} END", self.barrier(claim).is_open);
                }
                limit_idle_time_if(&lock, claim.ttl)
            }
            Dialect::MySql => {
                format!(
                    "SELECT {WRITABLE} * GET_LOCK({}, 0) * {WRITABLE}",
                    self.name_literal(claim)
                )
            }
        };
        StatementBatch::new(text, SuccessCondition::Positive)
    }

    /// Waits at most `slice` for the lock.
    pub(crate) fn wait(&self, claim: &Claim, slice: Duration, quiet: bool) -> StatementBatch {
        let text = match self.dialect {
            Dialect::Postgres => {
                let wait = format!("{} IS NOT NULL", self.call("advisory_lock", claim));
                let mut lock = limit_idle_time_if(&wait, claim.ttl);
                if quiet {
                    // A timeout rolls back both settings, but not a lock that was just granted.
                    let token = claim.token;
                    let wait = format!(
                        "PERFORM set_config('{CLAIM}', '{token}', true) FROM ({lock}) AS wait \
                         WHERE wait.count > 0"
                    );
                    lock = format!(
                        "{}; SELECT count(*) WHERE current_setting('{CLAIM}', true) = '{token}'",
                        catch_timeout(&wait, &format!("PERFORM {}", self.unlock_if_held(claim)))
                    );
                }
                format!("SET LOCAL lock_timeout = {}; {lock}", slice.as_millis().max(1))
            }
            // MySQL's `GET_LOCK` counts whole seconds, so the optimizer hint limits the wait.
            // MariaDB accepts fractions and ignores the hint. The guard fails if a proxy sends the
            // statement to a replica, whose lock would exclude no other client. The second guard fails
            // if the server was demoted during the wait.
            Dialect::MySql => format!(
                "SELECT /*+ MAX_EXECUTION_TIME({}) */ \
                 {WRITABLE} * GET_LOCK({}, {:.3} /*!80000 + 1 */) * {WRITABLE}",
                slice.as_millis().max(1),
                self.name_literal(claim),
                slice.as_secs_f64()
            ),
        };
        StatementBatch::new(text, SuccessCondition::Positive)
    }

    /// PostgreSQL only.
    pub(super) fn barrier(&self, claim: &Claim) -> Barrier {
        Barrier::postgres(&format!("({})::bigint", self.id(claim).number))
    }

    /// Undoes an acquire that has failed, but keeps the [`Barrier`]. A lock granted just as the wait times
    /// out stays held even though the statement fails.
    pub(crate) fn undo_failure(&self, claim: &Claim) -> StatementBatch {
        if self.dialect == Dialect::MySql {
            return self.undo();
        }
        StatementBatch::unconditional(format!("SELECT {}", self.unlock_if_held(claim)))
    }

    /// The part of a PostgreSQL query after `SELECT`. Unlocking a lock that is not held logs a warning.
    ///
    /// Each read of `pg_locks` copies the server's whole lock table. A try never fails for the lock's own
    /// holder, so that read is skipped while the key is busy.
    fn unlock_if_held(&self, claim: &Claim) -> String {
        let try_lock = self.call("try_advisory_lock", claim);
        let unlock = self.call("advisory_unlock", claim);
        let is_held = self.is_held(claim);
        format!(
            "{unlock} WHERE CASE WHEN NOT {try_lock} THEN false WHEN {unlock} THEN {is_held} END"
        )
    }

    /// Releases all of the session's locks.
    pub(crate) fn undo(&self) -> StatementBatch {
        let text = match self.dialect {
            Dialect::Postgres => {
                "SELECT pg_advisory_unlock_all(), set_config('idle_session_timeout', '0', false)"
            }
            Dialect::MySql => "DO RELEASE_ALL_LOCKS()",
        };
        StatementBatch::unconditional(text)
    }

    /// Checks that the session still holds the lock.
    pub(crate) fn check(&self, claim: &Claim) -> StatementBatch {
        check_held(self.dialect, &self.is_held(claim))
    }

    fn is_held(&self, claim: &Claim) -> String {
        match self.dialect {
            Dialect::Postgres => {
                let id = self.id(claim);
                format!(
                    "EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND objsubid = {} \
                 AND pid = pg_backend_pid() AND granted AND (classid::bigint << 32) \
                 | objid::bigint = ({})::bigint)",
                    if id.is_pair { 2 } else { 1 },
                    id.number
                )
            }
            Dialect::MySql => {
                format!("IS_USED_LOCK({}) = CONNECTION_ID()", self.name_literal(claim))
            }
        }
    }

    /// Rejects a raw name that PostgreSQL cannot lock. MySQL's rules depend on the server.
    pub(crate) fn check_key(&self, key: &Key) -> Result<()> {
        if (self.dialect, self.names) == (Dialect::Postgres, Names::Raw) {
            raw_name::parse_postgres(key)?;
        }
        Ok(())
    }

    /// PostgreSQL: the lock of a claim whose key has passed [`check_key`](Self::check_key).
    pub(crate) fn id(&self, claim: &Claim) -> AdvisoryId {
        let is_raw = (self.dialect, self.names) == (Dialect::Postgres, Names::Raw);
        let raw = is_raw.then(|| raw_name::parse_postgres(&claim.key).ok()).flatten();
        raw.unwrap_or_else(|| AdvisoryId::single(advisory_key::number(&self.table, &claim.key)))
    }

    /// PostgreSQL: calls the variant of the lock function `pg_{function}` for the claim's mode.
    fn call(&self, function: &str, claim: &Claim) -> String {
        let AdvisoryId { number, is_pair } = self.id(claim);
        let arguments = advisory_key::arguments(&format!("({number})::bigint"), is_pair);
        let shared = if claim.mode == Mode::Shared { "_shared" } else { "" };
        format!("pg_{function}{shared}({arguments})")
    }

    /// MySQL: the name of the lock.
    pub(crate) fn name(&self, claim: &Claim) -> String {
        if self.names == Names::Raw {
            return claim.key.as_str().to_owned();
        }
        advisory_key::name(&self.table, &claim.key)
    }

    /// [`name`](Self::name) as a literal. A raw name is hex-encoded, so it needs no escaping.
    fn name_literal(&self, claim: &Claim) -> String {
        let name = self.name(claim);
        if self.names != Names::Raw {
            return format!("'{name}'");
        }
        format!("_utf8mb4 {}", literal(Dialect::MySql, name.as_bytes()))
    }
}

/// A PostgreSQL query that returns 1 if the `condition` has taken a lock, and otherwise 0. The server
/// then frees that lock if the client is silent for the TTL.
pub(super) fn limit_idle_time_if(condition: &str, ttl: Duration) -> String {
    let limit = millis(ttl);
    format!("SELECT count(set_config('idle_session_timeout', '{limit}', false)) WHERE {condition}")
}
