//! Finds PostgreSQL users whom the default `search_path` leads to different lock tables.
//!
//! That path selects a table in the schema that has the user's name, or else in `public`. Of several
//! such tables, only the oldest may be used, so a stray one never stops the established clients.

use lockkit_core::support::{Check, Finding};

use super::Usage;
use crate::common::strategy::Strategy;
use crate::common::table::TableName;
use crate::server::driver::probe::Values;

/// The first of the two numbers of the advisory lock that serializes the creation of lock tables.
/// It spells `lkit`.
const CREATION_LOCK: i32 = 0x6c6b_6974;

/// A condition: `path` is the default search path, to which extensions may have added their schemas.
fn is_default(path: &str) -> String {
    format!("translate({path}, chr(34) || ' ', '') || ',' LIKE '$user,public,%'")
}

/// The `FROM` and `WHERE` clauses that find the tables which a user reaches by default, and which
/// are older than this client's. A table that does not exist yet is the newest.
fn older_tables(table: &TableName) -> String {
    let table = table.as_str();
    let has_default_path = is_default("current_setting('search_path')");
    let sets_default_path = is_default("substr(setting, length('search_path=') + 1)");
    format!(
        "FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace,
  to_regrole(quote_ident(nspname)) AS role, to_regclass(quote_ident('{table}')) AS own
WHERE relname = '{table}' AND relkind IN ('r', 'p') AND {has_default_path}
  AND (own IS NULL OR c.oid < own::oid)
  AND (nspname = 'public' OR has_table_privilege(role::oid, c.oid, 'UPDATE')
    AND NOT EXISTS (SELECT FROM pg_db_role_setting, unnest(setconfig) AS setting
      WHERE setrole = role::oid AND setting LIKE 'search_path=%' AND NOT {sets_default_path}
      AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))))"
    )
}

/// The query for [`split_table`] and [`may_split_table`]. There is none if the schema was chosen, or
/// for advisory locks, which all schemas share.
pub(super) fn query(usage: &Usage) -> Option<String> {
    if usage.location.schema.is_some() || usage.strategy == Strategy::Advisory {
        return None;
    }
    Some(format!(
        "(SELECT 'older_table', nspname::text {} ORDER BY c.oid LIMIT 1)
UNION ALL SELECT 'user_schemas', '' WHERE {}
  AND EXISTS (SELECT FROM pg_namespace WHERE to_regrole(quote_ident(nspname)) IS NOT NULL)",
        older_tables(&usage.location.table),
        is_default("current_setting('search_path')")
    ))
}

pub(super) fn may_split_table(values: &Values) -> bool {
    values.get("user_schemas").is_some()
}

pub(super) fn split_table(values: &Values, table: &TableName) -> Option<Finding> {
    let older = values.get("older_table")?.escape_debug();
    let cause = format!(
        "`$user` in the default `search_path` gives this user another table `{}` than the one in \
         the schema `{older}`, so two clients can hold the same key",
        table.as_str()
    );
    let remedy = format!(
        "set `schema={older}` and grant access to that table, or set another `schema=` if the locks \
         are independent"
    );
    Some(Finding::refusal(Check::DuplicateTable, cause, remedy))
}

/// Statements that wait for other clients' creation of a lock table, and then fail with a division
/// by zero if this client may not create its own. They must precede that in one transaction.
pub(crate) fn creation_guard(table: &TableName) -> String {
    format!(
        "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; \
         SELECT pg_advisory_xact_lock({CREATION_LOCK}, 0); \
         SELECT 1 / (count(*) = 0)::int {}",
        older_tables(table)
    )
}
