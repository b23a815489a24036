//! The table of watermarks and its statements. The table's name and definition are FROZEN.
//!
//! In these functions, `lock_table` is the client's table, and `table` is the watermark table as an
//! SQL identifier.

use lockkit_core::Key;

use super::dialect::{Dialect, WRITABLE};
use super::hex::push_hex;
use crate::common::table::TableName;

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

/// PostgreSQL: lets every role that can read the lock table read the new watermark table. Their
/// reads would otherwise start to fail as soon as the table exists.
pub(crate) fn grant_to_readers(lock_table: &TableName) -> String {
    let (locks, watermarks) = (lock_table.as_str(), lock_table.watermarks());
    format!(
        r#"DO $$DECLARE command text; BEGIN FOR command IN
  SELECT DISTINCT format('GRANT SELECT ON %s.{watermarks} TO %s', relnamespace::regnamespace,
    CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END)
  FROM pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner)))
  WHERE oid = to_regclass('"{locks}"') AND privilege_type = 'SELECT'
LOOP EXECUTE command; END LOOP; END$$"#
    )
}

/// Returns the watermark's value, or no row. In MySQL, a locking read never sees an uncommitted
/// raise, whatever the server's default isolation level.
pub(crate) fn read(dialect: Dialect, table: &str, name: &Key) -> String {
    let lock = if dialect == Dialect::MySql { " LOCK IN SHARE MODE" } else { "" };
    format!("SELECT value FROM {table} WHERE name = {}{lock}", literal(dialect, name))
}

/// Raises a watermark. In PostgreSQL, the commit waits for the disk even if the session's others do
/// not.
pub(crate) fn raise(dialect: Dialect, table: &str, name: &Key, value: i64) -> String {
    let name = literal(dialect, name);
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

fn literal(dialect: Dialect, name: &Key) -> String {
    let mut hex = String::new();
    push_hex(&mut hex, name.as_str().as_bytes());
    match dialect {
        Dialect::Postgres => format!("decode('{hex}', 'hex')"),
        Dialect::MySql => format!("X'{hex}'"),
    }
}
