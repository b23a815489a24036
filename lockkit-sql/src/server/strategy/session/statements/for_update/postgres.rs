//! The statements of row locks for PostgreSQL.

use lockkit_core::{Claim, Key, Mode};

use super::{ForUpdateSql, LockOwner, choose_slots, is_prepared, permit_limit, skip_locked};
use crate::common::table::TableName;
use crate::server::driver::connection::SessionSettings;
use crate::server::format::dialect::Dialect::Postgres;
use crate::server::format::dialect::server_id;
use crate::server::format::hex::literal;
use crate::server::format::session::is_old;
use crate::server::strategy::session::statements::batch::{StatementBatch, SuccessCondition};
use crate::server::strategy::session::statements::quiet::catch_timeout;
use crate::server::strategy::session::statements::{CLAIM, LockTimeout, check_held, millis};

const SERVER_ID: &str = server_id(Postgres);
const IS_OLD: &str = is_old(Postgres);

#[derive(Debug)]
pub(crate) struct PostgresRowLocks(pub(crate) TableName);

impl ForUpdateSql for PostgresRowLocks {
    /// Prepares the most common lock query, which takes as long to plan as to run. Disables
    /// PostgreSQL 17's `transaction_timeout`, which would abort the transaction and free the lock
    /// despite renewals.
    fn settings(&self, claim: &Claim) -> SessionSettings {
        let table = self.0.as_str();
        let text = format!(
            "SET idle_in_transaction_session_timeout = {}; \
             SELECT set_config(name, '0', false) FROM pg_settings \
             WHERE name = 'transaction_timeout' AND setting <> '0'; \
             DEALLOCATE ALL; PREPARE lockkit_gate (bytea) AS \
             SELECT txid_current(), {SERVER_ID}, txid_current() FROM \"{table}\" \
             WHERE name = $1 AND part = 1 AND fence = 0 FOR UPDATE SKIP LOCKED",
            millis(claim.ttl)
        );
        SessionSettings { text, ..SessionSettings::default() }
    }

    fn acquire(&self, claim: &Claim, wait: LockTimeout, pooled: bool) -> StatementBatch {
        let slots = choose_slots(claim.mode, wait);
        let query = |wait| lock_query(&self.0, claim, slots.as_deref(), wait);
        let mut text = match wait {
            _ if is_prepared(claim, wait) && !pooled => {
                format!("BEGIN; EXECUTE lockkit_gate({})", name(&claim.key))
            }
            LockTimeout::NoWait => format!("BEGIN; {}", query(wait)),
            LockTimeout::Slice { length, quiet: false } => {
                format!("BEGIN; {}", with_timeout(&query(wait), millis(length)))
            }
            // A `DO` block returns nothing, so a query that does not wait reports the outcome. It
            // does not skip the rows that its own transaction has locked.
            LockTimeout::Slice { length, quiet: true } => {
                let block = format!("PERFORM FROM ({}) AS wait", query(wait));
                let block = with_timeout(&catch_timeout(&block, "NULL"), millis(length));
                format!("BEGIN; {block}; {}", query(LockTimeout::NoWait))
            }
        };
        if pooled {
            text = format!("{text}; {}", local_settings(claim));
        }
        StatementBatch::new(text, SuccessCondition::RowCount(1))
    }

    fn check(&self, LockOwner { server, session }: LockOwner) -> StatementBatch {
        let held = format!("txid_current_if_assigned() = {session} AND {SERVER_ID} = {server}");
        check_held(Postgres, &held)
    }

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
             FROM \"{table}\" WHERE name = {name} AND part BETWEEN 0 AND {last}"
        ))
    }

    /// Also creates a missing gate, and succeeds if any row was missing.
    fn create_slots(&self, claim: &Claim) -> StatementBatch {
        let table = self.0.as_str();
        let name = name(&claim.key);
        let limit = permit_limit(claim.mode);
        let text = format!(
            "INSERT INTO \"{table}\" SELECT {name}, part, CASE part WHEN 1 THEN {limit} ELSE 0 END, \
             now() FROM generate_series(1, {limit} + 1) AS part ON CONFLICT DO NOTHING"
        );
        StatementBatch::new(text, SuccessCondition::Written)
    }

    /// The insert waits for a transaction that has deleted or inserted a row, but not for one that
    /// only locks it.
    fn detect_sweep(&self, claim: &Claim) -> StatementBatch {
        self.create_slots(claim)
    }
}

/// Locks the gate, and for a permit one of the `slots`.
fn lock_query(table: &TableName, claim: &Claim, slots: Option<&str>, wait: LockTimeout) -> String {
    let table = table.as_str();
    let name = name(&claim.key);
    let limit = permit_limit(claim.mode);
    let skip = skip_locked(wait);
    match slots {
        // The server rewrites the list of a row's shared lockers whenever a locker is added, so this
        // locks the gate only after getting a slot. Table names are lower case, so `Slot` cannot
        // shadow the lock table.
        Some(slots) => format!(
            "WITH \"Slot\" AS MATERIALIZED \
             (SELECT part FROM \"{table}\" WHERE name = {name} AND part {slots} FOR UPDATE{skip}) \
             SELECT txid_current(), {SERVER_ID}, txid_current() FROM \"{table}\" AS gate, \"Slot\" \
             WHERE gate.name = {name} AND gate.part = 1 AND gate.fence = {limit} \
             FOR SHARE OF gate SKIP LOCKED"
        ),
        // A reader must not overtake a waiting writer, which has stored an intent marker.
        None if claim.mode == Mode::Shared => format!(
            "SELECT txid_current(), {SERVER_ID}, txid_current() FROM \"{table}\" \
             WHERE name = {name} AND part = 1 AND fence = 0 AND NOT EXISTS \
             (SELECT FROM \"{table}\" WHERE name = {name} AND part = 0 AND closed > now()) \
             FOR SHARE{skip}"
        ),
        None => format!(
            "SELECT txid_current(), {SERVER_ID}, txid_current() FROM \"{table}\" \
             WHERE name = {name} AND part = 1 AND fence = 0 FOR UPDATE{skip}"
        ),
    }
}

/// Limits the duration of `statement`, and then removes the limit so that it cannot abort the
/// transaction during a renewal. `lock_timeout` would not work: it restarts for each reader that a
/// writer waits for.
fn with_timeout(statement: &str, millis: i32) -> String {
    format!(
        "SET LOCAL lock_timeout = 0; SET LOCAL statement_timeout = {millis}; {statement}; \
         SET LOCAL statement_timeout = 0"
    )
}

/// Applies the equivalent of [`ForUpdateSql::settings`] to the current transaction, and marks it as
/// the claim's. `DO` keeps the last statement from adding a row to the result.
fn local_settings(claim: &Claim) -> String {
    format!(
        "SET LOCAL idle_in_transaction_session_timeout = {}; SET LOCAL {CLAIM} = '{}'; \
         DO $$BEGIN PERFORM set_config('transaction_timeout', '0', true) \
         WHERE current_setting('transaction_timeout', true) <> '0'; END$$",
        millis(claim.ttl),
        claim.token
    )
}

/// Behind a pooler: runs `generate` in the lock's transaction, commits its fencing token, and acquires
/// the lock again. The three rows of the result are the token, the lock query's row, and the key's
/// last token.
///
/// `FOR SHARE` waits for a token that another client has not committed yet. The savepoint releases
/// that row lock, which would block renewals and other holders' tokens.
pub(crate) fn relock(table: &TableName, claim: &Claim, generate: &str) -> StatementBatch {
    let acquire = PostgresRowLocks(table.clone()).acquire(claim, LockTimeout::NoWait, true).text;
    let last_token = last_token(table, &claim.key).text;
    let text = format!(
        "{generate}; COMMIT; {acquire}; \
         SAVEPOINT token; {last_token} FOR SHARE; ROLLBACK TO token; RELEASE token"
    );
    StatementBatch::new(text, SuccessCondition::RowCount(3)).confirmed()
}

/// Reads the key's last fencing token.
pub(crate) fn last_token(table: &TableName, key: &Key) -> StatementBatch {
    let table = table.as_str();
    let text = format!("SELECT fence FROM \"{table}\" WHERE name = {} AND part = 0", name(key));
    StatementBatch::unconditional(text)
}

/// Behind a pooler: releases the lock, and succeeds if the transaction was the claim's.
pub(crate) fn release_pooled(claim: &Claim) -> StatementBatch {
    let is_own = SuccessCondition::Text(claim.token.to_string());
    StatementBatch::new(format!("SHOW {CLAIM}; ROLLBACK"), is_own)
}

fn name(key: &Key) -> String {
    literal(Postgres, key.as_str().as_bytes())
}
