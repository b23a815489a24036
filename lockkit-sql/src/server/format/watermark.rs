//! The table of watermarks and its statements. The table's name and definition are FROZEN.
//!
//! In these functions, `lock_table` is the client's table, and `table` is the watermark table as an
//! SQL identifier.

use std::ops::Range;

use lockkit_core::Key;

use super::dialect::{Dialect, WRITABLE};
use super::hex::push_hex;
use crate::common::table::TableName;
use crate::common::watermark::PAGE_SIZE;

/// The statement that creates the table. It fails if the table exists.
pub(crate) fn create(dialect: Dialect, table: &str) -> String {
    match dialect {
        Dialect::Postgres => {
            format!("CREATE TABLE {table} (name bytea PRIMARY KEY, value bigint NOT NULL)")
        }
        Dialect::MySql => format!(
            "CREATE TABLE {table} (name VARBINARY(512) PRIMARY KEY, value BIGINT NOT NULL) \
             ENGINE = InnoDB, ROW_FORMAT = DYNAMIC"
        ),
    }
}

/// PostgreSQL: returns the quoted name of the lock table's schema (empty if neither table exists),
/// whether that schema has the watermark table, and whether the server accepts writes.
///
/// The search path alone would not do: a user with another default schema would create a table that
/// the other clients of the lock table never read.
pub(crate) fn locate(lock_table: &TableName) -> String {
    let (locks, watermarks) = (lock_table.as_str(), lock_table.watermarks());
    format!(
        r#"SELECT coalesce(s.id::regnamespace::text, ''),
  (SELECT count(*) FROM pg_class WHERE relname = '{watermarks}' AND relnamespace = s.id),
  (current_setting('transaction_read_only') = 'off')::int::bigint
FROM (SELECT (SELECT relnamespace FROM pg_class
  WHERE oid = coalesce(to_regclass('"{locks}"'), to_regclass('"{watermarks}"'))::oid) AS id) AS s"#
    )
}

/// PostgreSQL: gives every role the access to the new watermark table that it has to the lock table.
/// Otherwise only the user that happened to create the table could run jobs.
pub(crate) fn copy_privileges(lock_table: &TableName) -> String {
    let (locks, watermarks) = (lock_table.as_str(), lock_table.watermarks());
    format!(
        r#"DO $$DECLARE command text; BEGIN FOR command IN
  SELECT DISTINCT format('GRANT %s ON %s.{watermarks} TO %s', privilege_type,
    relnamespace::regnamespace,
    CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END)
  FROM pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner)))
  WHERE oid = to_regclass('"{locks}"')
    AND privilege_type IN ('SELECT', 'INSERT', 'UPDATE', 'DELETE')
LOOP EXECUTE command; END LOOP; END$$"#
    )
}

/// Returns the watermark's value, or no row.
pub(crate) fn read(dialect: Dialect, table: &str, name: &Key) -> String {
    let name = literal(dialect, name.as_str().as_bytes());
    format!("SELECT value FROM {table} WHERE name = {name}{}", committed_only(dialect))
}

/// Returns the first [`PAGE_SIZE`] names in `range`, hex-encoded.
pub(crate) fn list(dialect: Dialect, table: &str, range: &Range<Vec<u8>>) -> String {
    let hex = if dialect == Dialect::MySql { "HEX(name)" } else { "encode(name, 'hex')" };
    let (from, until) = (literal(dialect, &range.start), literal(dialect, &range.end));
    format!(
        "SELECT {hex} FROM {table} WHERE name >= {from} AND name < {until} \
         ORDER BY name LIMIT {PAGE_SIZE}{}",
        committed_only(dialect)
    )
}

/// The suffix of a query. In MySQL, a locking read never sees an uncommitted change, whatever the
/// server's default isolation level.
fn committed_only(dialect: Dialect) -> &'static str {
    if dialect == Dialect::MySql { " LOCK IN SHARE MODE" } else { "" }
}

/// Raises a watermark. In PostgreSQL, the commit waits for the disk even if the session's others do
/// not.
pub(crate) fn raise(dialect: Dialect, table: &str, name: &Key, value: i64) -> String {
    let name = literal(dialect, name.as_str().as_bytes());
    match dialect {
        Dialect::Postgres => format!(
            "SELECT set_config('synchronous_commit', 'on', true) \
             WHERE current_setting('synchronous_commit') = 'off'; \
             INSERT INTO {table} AS w (name, value) VALUES ({name}, {value}) \
             ON CONFLICT (name) DO UPDATE SET value = greatest(w.value, EXCLUDED.value)"
        ),
        Dialect::MySql => format!(
            "INSERT INTO {table} (name, value) VALUES ({name}, {value} * {WRITABLE}) \
             ON DUPLICATE KEY UPDATE value = GREATEST(value, {value})"
        ),
    }
}

/// Deletes a watermark, as durably as [`raise`]. It affects one row if the watermark exists.
pub(crate) fn remove(dialect: Dialect, table: &str, name: &Key) -> String {
    let condition = match dialect {
        Dialect::Postgres => {
            "CASE current_setting('synchronous_commit') WHEN 'off' \
             THEN set_config('synchronous_commit', 'on', true) = 'on' ELSE true END"
        }
        Dialect::MySql => WRITABLE,
    };
    let name = literal(dialect, name.as_str().as_bytes());
    format!("DELETE FROM {table} WHERE {condition} AND name = {name}")
}

fn literal(dialect: Dialect, name: &[u8]) -> String {
    let mut hex = String::new();
    push_hex(&mut hex, name);
    match dialect {
        Dialect::Postgres => format!("decode('{hex}', 'hex')"),
        Dialect::MySql => format!("X'{hex}'"),
    }
}
