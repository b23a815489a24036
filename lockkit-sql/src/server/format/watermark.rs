//! The table of watermarks and its statements. The table's name and definition are FROZEN.
//!
//! In these functions, `lock_table` is the client's table, and `table` is the watermark table as an
//! SQL identifier.

use std::ops::Range;

use lockkit_core::Key;

use super::dialect::{Dialect, WRITABLE, postgres_has_schema, postgres_is_primary};
use super::hex::literal;
use crate::common::listing::PAGE_SIZE;
use crate::common::table::TableName;

/// The statement that creates the table. It fails if the table exists.
pub(crate) fn create(dialect: Dialect, table: &str) -> String {
    format!("CREATE TABLE {table} {}", definition(dialect))
}

/// The part of [`create`] that follows the table's name.
pub(crate) fn definition(dialect: Dialect) -> &'static str {
    match dialect {
        Dialect::Postgres => "(name bytea PRIMARY KEY, value bigint NOT NULL)",
        Dialect::MySql => {
            "(name VARBINARY(512) PRIMARY KEY, value BIGINT NOT NULL) \
             ENGINE = InnoDB, ROW_FORMAT = DYNAMIC"
        }
    }
}

/// Returns a row if the user may create the table. In MySQL, it fails otherwise. `schema` is the
/// value of `schema=`.
pub(crate) fn may_create(dialect: Dialect, lock_table: &TableName, schema: Option<&str>) -> String {
    match dialect {
        // With `fences=false`, the lock table may be missing too.
        Dialect::Postgres => format!(
            r#"SELECT 1 WHERE has_schema_privilege(coalesce(
  (SELECT relnamespace FROM pg_class WHERE oid = to_regclass('"{}"')),
  (SELECT oid FROM pg_namespace WHERE nspname = {})), 'CREATE')"#,
            lock_table.as_str(),
            schema.map_or_else(|| "current_schema()".to_owned(), |name| format!("'{name}'"))
        ),
        Dialect::MySql => format!(
            "PREPARE lockkit_probe FROM '{}'; DEALLOCATE PREPARE lockkit_probe; SELECT 1",
            create(dialect, &lock_table.watermarks())
        ),
    }
}

/// PostgreSQL: returns the quoted name of the lock table's schema (empty if neither table exists),
/// whether that schema has the watermark table, whether the server is the primary, whether the
/// client's schema exists, and the watermark table's OID if it has row-level security (otherwise 0).
/// `schema` is the value of `schema=`.
///
/// The search path alone would not do: a user with another default schema would create a table that
/// the other clients of the lock table never read.
pub(crate) fn locate(lock_table: &TableName, schema: Option<&str>, is_read_only: bool) -> String {
    let locks = lock_table.as_str();
    let watermarks = lock_table.watermarks();
    let is_primary = postgres_is_primary(is_read_only);
    let has_schema = postgres_has_schema(schema);
    format!(
        r#"SELECT coalesce(s.id::regnamespace::text, ''),
  (SELECT count(*) FROM pg_class WHERE relname = '{watermarks}' AND relnamespace = s.id),
  {is_primary}::int::bigint, {has_schema}::int::bigint,
  coalesce((SELECT oid::bigint FROM pg_class
    WHERE relname = '{watermarks}' AND relnamespace = s.id AND relrowsecurity), 0)
FROM (SELECT (SELECT relnamespace FROM pg_class
  WHERE oid = coalesce(to_regclass('"{locks}"'), to_regclass('"{watermarks}"'))::oid) AS id) AS s"#
    )
}

/// PostgreSQL: gives the new watermark table the owner and the privileges of the lock table.
/// Otherwise only the user that happened to create it could run jobs, and dropping that user would
/// drop their records. The owner stays unchanged if the user is not a member of that role.
///
/// The owner changes first, because that also transfers the privileges granted to the old owner. A
/// member that does not inherit the new owner's privileges must then assume its role to grant.
pub(crate) fn copy_access(lock_table: &TableName) -> String {
    let locks = lock_table.as_str();
    let watermarks = lock_table.watermarks();
    format!(
        r#"DO $$DECLARE locks record; command text; previous text := current_setting('role'); BEGIN
SELECT format('%s.{watermarks}', relnamespace::regnamespace) AS target, relowner,
  coalesce(relacl, acldefault('r', relowner)) AS acl
INTO locks FROM pg_class WHERE oid = to_regclass('"{locks}"');
IF NOT FOUND THEN RETURN; END IF;
BEGIN
  EXECUTE format('ALTER TABLE %s OWNER TO %s', locks.target, locks.relowner::regrole);
  IF NOT pg_has_role(locks.relowner, 'USAGE') THEN
    EXECUTE format('SET LOCAL ROLE %s', locks.relowner::regrole);
  END IF;
EXCEPTION WHEN insufficient_privilege THEN NULL; END;
FOR command IN SELECT DISTINCT format('GRANT %s ON %s TO %s', privilege_type, locks.target,
    CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END)
  FROM aclexplode(locks.acl) WHERE privilege_type IN ('SELECT', 'INSERT', 'UPDATE', 'DELETE')
LOOP EXECUTE command; END LOOP;
PERFORM set_config('role', previous, true); END$$"#
    )
}

/// PostgreSQL: if the two tables have different owners, returns the statement that corrects that.
pub(crate) fn other_owner(lock_table: &TableName) -> String {
    let locks = lock_table.as_str();
    let watermarks = lock_table.watermarks();
    format!(
        r#"SELECT format('ALTER TABLE %s.{watermarks} OWNER TO %s', l.relnamespace::regnamespace,
  l.relowner::regrole)
FROM pg_class AS l JOIN pg_class AS w ON w.relnamespace = l.relnamespace
WHERE l.oid = to_regclass('"{locks}"') AND w.relname = '{watermarks}' AND w.relowner <> l.relowner"#
    )
}

/// Returns the index and the value of each of `names` that exists. One statement per name reads them
/// in order at any isolation level, and locks one row at a time in MySQL.
pub(crate) fn read(dialect: Dialect, table: &str, names: &[Key]) -> String {
    let integer = if dialect == Dialect::MySql { "SIGNED" } else { "bigint" };
    let suffix = committed_only(dialect);
    let statements = names.iter().enumerate().map(|(index, name)| {
        let name = literal(dialect, name.as_str().as_bytes());
        format!("SELECT CAST({index} AS {integer}), value FROM {table} WHERE name = {name}{suffix}")
    });
    statements.collect::<Vec<_>>().join("; ")
}

/// Returns the first [`PAGE_SIZE`] names in `range`, hex-encoded.
pub(crate) fn list(dialect: Dialect, table: &str, range: &Range<Vec<u8>>) -> String {
    let hex = if dialect == Dialect::MySql { "HEX(name)" } else { "encode(name, 'hex')" };
    let from = literal(dialect, &range.start);
    let until = literal(dialect, &range.end);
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

/// Raises different watermarks. In PostgreSQL, the commit waits for the disk even if the session's others
/// do not.
///
/// MySQL does not wait for a semi-synchronous replica unless a row changes, and a retry may find its
/// own value before any replica has it. The statement therefore changes each row twice: its first
/// tuple stores the complement of the new value, and its second one restores the value.
pub(crate) fn raise(dialect: Dialect, table: &str, raises: &[(Key, u64)]) -> String {
    let tuples = raises.iter().map(|(name, value)| {
        let name = literal(dialect, name.as_str().as_bytes());
        match dialect {
            Dialect::Postgres => format!("({name}, {value})"),
            Dialect::MySql => format!("({name}, -1 - {value} * {WRITABLE}), ({name}, 0)"),
        }
    });
    let tuples = tuples.collect::<Vec<_>>().join(", ");
    match dialect {
        Dialect::Postgres => format!(
            "SELECT set_config('synchronous_commit', 'on', true) \
             WHERE current_setting('synchronous_commit') = 'off'; \
             INSERT INTO {table} AS w (name, value) VALUES {tuples} \
             ON CONFLICT (name) DO UPDATE SET value = greatest(w.value, EXCLUDED.value)"
        ),
        Dialect::MySql => format!(
            "INSERT INTO {table} (name, value) VALUES {tuples} ON DUPLICATE KEY \
             UPDATE value = -1 - IF(VALUES(value) < 0, GREATEST(value, -1 - VALUES(value)), value)"
        ),
    }
}

/// Replaces the `expected` value of a watermark, as durably as [`raise`]. If it does, it affects one row,
/// and in PostgreSQL returns one.
pub(crate) fn replace(
    dialect: Dialect,
    table: &str,
    name: &Key,
    expected: u64,
    value: u64,
) -> String {
    let returning = if dialect == Dialect::Postgres { " RETURNING 1" } else { "" };
    let row = durably_written_row(dialect, name);
    format!("UPDATE {table} SET value = {value} WHERE {row} AND value = {expected}{returning}")
}

/// Deletes a watermark, as durably as [`raise`]. It affects one row if the watermark exists.
pub(crate) fn remove(dialect: Dialect, table: &str, name: &Key) -> String {
    format!("DELETE FROM {table} WHERE {}", durably_written_row(dialect, name))
}

/// A condition that selects the row of `name`, and makes a write to it durable.
fn durably_written_row(dialect: Dialect, name: &Key) -> String {
    let condition = match dialect {
        Dialect::Postgres => {
            "CASE current_setting('synchronous_commit') WHEN 'off' \
             THEN set_config('synchronous_commit', 'on', true) = 'on' ELSE true END"
        }
        Dialect::MySql => WRITABLE,
    };
    let name = literal(dialect, name.as_str().as_bytes());
    format!("{condition} AND name = {name}")
}
