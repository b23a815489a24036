//! The prepared statements of the `for-update` and `advisory` strategies.
//!
//! A key's row with `part = 0` stores its last fencing token. `for-update` locks the *gate* row,
//! `part = 1`, whose `fence` column stores the key's permit limit (0 for readers and writers).

use lockkit_core::{Key, Mode};

use super::advisory_key::{AdvisoryId, arguments};
use super::barrier::Barrier;
use super::dialect::{Dialect, MYSQL_SESSION_ID, WRITABLE, server_id};
use super::sequence::next_token;
use super::statement::{Binding, Statement, Value, bind_key};
use crate::common::strategy::Strategy;
use crate::common::table::TableName;

/// The statements for one table. All except `lock_gate` run as their own transaction.
#[derive(Debug)]
pub(crate) struct SessionStatements {
    pub(crate) create_gate: Statement,
    /// Generates a fencing token. The write makes the commit wait for `fsync`, so a crash cannot
    /// undo the token.
    ///
    /// If the lock was lost before this statement runs, the next holder may have a lower fencing
    /// token. A nonzero `mark` detects that, and the statement then returns 0. In PostgreSQL,
    /// `mark` is the ID of the lock's transaction, which must still be in progress. In MySQL, it is
    /// the previous token plus one, and no token may have been generated since: if two clients send
    /// the same `mark`, the second gets 0.
    ///
    /// With `for-update`, it affects no row on any server other than `server`.
    pub(crate) fence: Statement,
    /// Acquires a free advisory lock and generates a fencing token. The first index is 1 for a
    /// shared lock, and the second is 1 for a pair of numbers.
    pub(crate) acquire: [[Statement; 2]; 2],
    /// Releases an advisory lock and returns whether the session held it. Indexed like `acquire`.
    pub(crate) release: [[Statement; 2]; 2],
    /// MySQL only: locks a free gate exclusively, and returns the last fencing token plus one.
    pub(crate) lock_gate: Statement,
    /// Changes the gate's permit limit, unless the gate is locked.
    pub(crate) set_permit_limit: Statement,
    /// MySQL only: fails if a row is locked.
    pub(crate) try_lock_row: Statement,
    /// PostgreSQL only: stores a waiting writer's intent marker. Unlike a [`Barrier`], it
    /// works behind a transaction pooler.
    pub(crate) set_intent: Statement,
    /// Returns the hex-encoded name and the part of rows whose `used` is more than a day old.
    pub(crate) find_old: Statement,
    /// Deletes one row that `find_old` returned, unless it is locked.
    pub(crate) sweep: Statement,
    /// Checks the write privilege without changing a row or, without a table, the privilege to lock.
    pub(crate) probe: Statement,
}

const PLACEHOLDERS: [&str; 9] =
    ["key", "reads", "name", "part", "permit_limit", "number", "limit", "mark", "server"];

/// The values for [`SessionStatements::fence`]. Unless the claim `reads`, the statement also clears the
/// intent marker.
pub(crate) fn fence_args(key: &Key, reads: bool, mark: i64, server: i64) -> [Binding<'_>; 4] {
    [
        bind_key(key),
        ("reads", Value::Int(i64::from(reads))),
        ("mark", Value::Int(mark)),
        ("server", Value::Int(server)),
    ]
}

/// A condition: the row is old enough for a sweep to delete it.
pub(crate) const fn is_old(dialect: Dialect) -> &'static str {
    match dialect {
        Dialect::Postgres => "used < now() - interval '1 day'",
        Dialect::MySql => "used < UNIX_TIMESTAMP() - 86400",
    }
}

/// Builds a MySQL statement that generates a fencing token if `condition` is true, and if `mark` is
/// 0 or the previous token plus one.
pub(crate) fn mysql_fence(condition: &str, mark: &str) -> String {
    format!(
        "INSERT INTO `{{t}}` SELECT {{key}}, 0, \
         LAST_INSERT_ID(TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6))), UNIX_TIMESTAMP() \
         FROM DUAL WHERE {condition} ON DUPLICATE KEY UPDATE fence = IF({mark} IN (0, fence + 1), \
         LAST_INSERT_ID(GREATEST(fence + 1, VALUES(fence))), fence + LAST_INSERT_ID(0)), \
         used = UNIX_TIMESTAMP()"
    )
}

/// PostgreSQL evaluates `WHERE` first, so the fencing token is generated under the lock.
const POSTGRES_ACQUIRE: &str = r#"INSERT INTO "{t}" AS t
SELECT {key}, 0, {next_token}, now()
WHERE CASE WHEN {admitted} THEN pg_try_advisory_lock{shared}({id}) END
ON CONFLICT (name, part) DO UPDATE SET fence = EXCLUDED.fence, used = now()
RETURNING t.fence, set_config('idle_session_timeout', {limit}, false)"#;

const POSTGRES_RELEASE: &str = "SELECT pg_advisory_unlock{shared}({id})::int::bigint, \
                             set_config('idle_session_timeout', '0', false)";

/// Selects the variant of [`SessionStatements::acquire`] or [`SessionStatements::release`].
pub(crate) fn variant(all: &[[Statement; 2]; 2], mode: Mode, id: AdvisoryId) -> &Statement {
    &all[usize::from(mode == Mode::Shared)][usize::from(id.is_pair)]
}

impl SessionStatements {
    pub(crate) fn new(
        dialect: Dialect,
        strategy: Strategy,
        table: &TableName,
        fences: bool,
    ) -> Self {
        let same_server =
            if strategy == Strategy::ForUpdate { "{server_id} = {server}" } else { "TRUE" };
        let next_token = next_token();
        let new = |text: &str| {
            let text = text
                .replace("{same_server}", same_server)
                .replace("{server_id}", server_id(dialect))
                .replace("{session_id}", MYSQL_SESSION_ID)
                .replace("{next_token}", &next_token)
                .replace("{is_old}", is_old(dialect))
                .replace("{guard}", WRITABLE);
            Statement::new(dialect, &text.replace("{t}", table.as_str()), &PLACEHOLDERS)
        };
        let variants = |postgres: &str, mysql: &str| {
            let text = if dialect == Dialect::Postgres { postgres } else { mysql };
            let admits_readers = Barrier::postgres("{number}").is_open;
            [("", "true"), ("_shared", &admits_readers)].map(|(shared, admitted)| {
                let text = text.replace("{shared}", shared).replace("{admitted}", admitted);
                [false, true].map(|pair| new(&text.replace("{id}", &arguments("{number}", pair))))
            })
        };
        let get_lock = "{guard} AND GET_LOCK(CONVERT({name} USING utf8mb4), 0) = 1";
        let acquire = variants(POSTGRES_ACQUIRE, &mysql_fence(get_lock, "0"));
        let acquire = acquire.map(|by_id| by_id.map(Statement::confirmed));
        let release = variants(POSTGRES_RELEASE, "SELECT CAST(RELEASE_ALL_LOCKS() AS SIGNED)");
        let probe = new(match (dialect, fences) {
            // Refers to the sequence, so that a dropped sequence is detected and recreated.
            (Dialect::Postgres, true) => {
                r#"UPDATE "{t}" SET part = nextval('"{t}_fence"') WHERE name = ''"#
            }
            (Dialect::Postgres, false) => "SELECT pg_try_advisory_lock(0) WHERE false",
            (Dialect::MySql, true) => "UPDATE `{t}` SET part = 0 WHERE {guard} AND name = ''",
            (Dialect::MySql, false) => "SELECT {guard}",
        });
        match dialect {
            Dialect::Postgres => Self {
                create_gate: new(
                    r#"INSERT INTO "{t}" VALUES ({key}, 1, {permit_limit}, now()) ON CONFLICT DO NOTHING"#,
                ),
                fence: new(
                    r#"INSERT INTO "{t}" AS t SELECT {key}, 0, {next_token}, now() WHERE {same_server}
ON CONFLICT (name, part) DO UPDATE SET fence = EXCLUDED.fence, used = now(),
  closed = CASE {reads} WHEN 0 THEN '-infinity' ELSE t.closed END
RETURNING CASE WHEN {mark} = 0 OR txid_status({mark}) = 'in progress' THEN t.fence ELSE 0 END"#,
                ).confirmed(),
                acquire,
                release,
                lock_gate: new("SELECT 1"),
                set_permit_limit: new(
                    r#"UPDATE "{t}" AS t SET fence = {permit_limit} FROM (SELECT name, part FROM "{t}"
  WHERE name = {key} AND part = 1 AND fence <> {permit_limit} FOR UPDATE SKIP LOCKED) AS free
WHERE t.name = free.name AND t.part = free.part"#,
                ),
                try_lock_row: new("SELECT 1"),
                set_intent: new(
                    r#"INSERT INTO "{t}" VALUES ({key}, 0, 0, now(), now() + interval '2 s')
ON CONFLICT (name, part) DO UPDATE SET closed = EXCLUDED.closed"#,
                ),
                find_old: new(
                    r#"SELECT encode(name, 'hex'), part FROM "{t}" WHERE {is_old} LIMIT 1000"#,
                ),
                sweep: new(r#"DELETE FROM "{t}" AS t USING (SELECT name, part FROM "{t}"
  WHERE name = decode({name}, 'hex') AND part = {part} AND {is_old}
  FOR UPDATE SKIP LOCKED) AS old WHERE t.name = old.name AND t.part = old.part"#),
                probe,
            },
            Dialect::MySql => Self {
                // MySQL's minimum lock wait is one second, so `NOWAIT` first checks the row. An
                // exclusive lock would make readers and permits skip an existing gate.
                create_gate: new("/*M! SET STATEMENT innodb_lock_wait_timeout = 0 FOR */ \
                     INSERT IGNORE INTO `{t}` SELECT n.name, 1, {permit_limit}, UNIX_TIMESTAMP() * {guard} \
                     FROM (SELECT {key} AS name) AS n /*!80000 WHERE NOT EXISTS (SELECT 1 FROM `{t}` AS o \
                     WHERE o.name = n.name AND o.part = 1 FOR SHARE NOWAIT) */"),
                fence: new(&mysql_fence("{guard} AND {same_server}", "{mark}")).confirmed(),
                acquire,
                release,
                lock_gate: new(
                    "SELECT COALESCE((SELECT fence FROM `{t}` WHERE name = {key} AND part = 0), 0) + 1, \
                     {server_id}, {session_id} FROM `{t}` \
                     WHERE {guard} AND name = {key} AND part = 1 AND fence = 0 FOR UPDATE SKIP LOCKED",
                ),
                set_permit_limit: new("/*M! SET STATEMENT innodb_lock_wait_timeout = 0 FOR */ \
                     UPDATE `{t}` SET fence = {permit_limit} WHERE {guard} AND name = {key} AND part = 1"),
                try_lock_row: new(
                    "SELECT part FROM `{t}` WHERE name = {key} AND part = {part} FOR UPDATE NOWAIT",
                ),
                set_intent: new("DO 0"),
                find_old: new("SELECT HEX(name), part FROM `{t}` \
                     WHERE {guard} AND {is_old} LIMIT 1000"),
                sweep: new(
                    "/*M! SET STATEMENT innodb_lock_wait_timeout = 0 FOR */ DELETE FROM `{t}` \
                     WHERE name = UNHEX({name}) AND part = {part} AND {is_old}",
                ),
                probe,
            },
        }
    }
}
