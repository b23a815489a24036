//! Checks the definition of a lock table in MySQL and MariaDB.

use lockkit_core::support::{Check, Finding};

use super::Usage;
use crate::common::strategy::Strategy;
use crate::common::table::TableName;
use crate::server::driver::probe::Values;

/// Returns no rows if the table is missing, and no engine if it is a view.
pub(super) fn query(table: &TableName) -> String {
    let table = format!("table_schema = DATABASE() AND table_name = '{}'", table.as_str());
    format!(
        "SELECT 'key_type', CAST(data_type AS BINARY) FROM information_schema.columns \
         WHERE {table} AND column_name = 'name'; \
         SELECT CAST(CASE WHEN extra LIKE '%auto_increment%' THEN 'auto_increment' \
         WHEN column_key = 'PRI' THEN 'primary_key' ELSE 'column' END AS BINARY), \
         CAST(LOWER(column_name) AS BINARY) FROM information_schema.columns WHERE {table}; \
         SELECT 'unique_key', CAST(GROUP_CONCAT(LOWER(COALESCE(column_name, ''))) AS BINARY) \
         FROM information_schema.statistics WHERE {table} AND non_unique = 0 GROUP BY index_name; \
         SELECT 'engine', CAST(engine AS BINARY) FROM information_schema.tables \
         WHERE {table} AND engine IS NOT NULL; \
         SELECT 'no_transactions', CAST(engine AS BINARY) FROM information_schema.engines \
         WHERE transactions = 'NO'"
    )
}

pub(super) fn engine(
    values: &Values,
    strategy: Strategy,
    is_multi_primary: bool,
) -> Option<Finding> {
    let engine = values.get("engine").filter(|name| !name.eq_ignore_ascii_case("InnoDB"))?;
    let cause = format!(
        "the lock table uses the engine `{}`: without InnoDB's row locks and crash recovery, two \
         clients can hold the same key",
        engine.escape_debug()
    );
    let remedy = "alter it with `ENGINE = InnoDB`";

    // Without transactions, a statement is still atomic on one server, because it locks the table.
    let needs_no_failure = match strategy {
        Strategy::ForUpdate => true,
        Strategy::Table | Strategy::Version => {
            is_multi_primary || engine.eq_ignore_ascii_case("BLACKHOLE")
        }
        Strategy::Advisory => false,
    };
    if needs_no_failure && values.all("no_transactions").contains(&engine) {
        return Some(Finding::refusal(Check::TableEngine, cause, remedy));
    }
    Some(Finding::warning(Check::TableEngine, cause, remedy))
}

/// Finds a change of the table that breaks the upsert of a grant, or replaces its insert ID, which
/// is the fencing token.
pub(super) fn definition(values: &Values, usage: &Usage) -> Option<Finding> {
    values.get("engine")?;
    let key: &[&str] = match usage.strategy {
        Strategy::Table | Strategy::Version => &["name"],
        Strategy::ForUpdate | Strategy::Advisory => &["name", "part"],
    };
    let primary_key = values.all("primary_key");
    let columns = [values.all("column"), primary_key.clone()].concat();
    // This is not a lock table, as the first statement reports.
    if !key.iter().all(|column| columns.contains(column)) {
        return None;
    }

    let is_key = |mut columns: Vec<&str>| {
        columns.sort_unstable();
        columns == key
    };
    // A user who has only column privileges may not see the indexes.
    let has_key = is_key(primary_key)
        || values.all("unique_key").iter().any(|index| is_key(index.split(',').collect()));
    let table = usage.location.table.as_str();
    let key = key.join(", ");
    let (cause, remedy) = match (has_key, values.get("auto_increment").map(str::escape_debug)) {
        (true, None) => return None,
        (true, Some(column)) => (
            format!(
                "the table `{table}` has the `AUTO_INCREMENT` column `{column}`, whose values are \
                 mistaken for grants and their fencing tokens"
            ),
            format!("drop that column, and make `({key})` the primary key"),
        ),
        (false, column) => (
            format!(
                "the table `{table}` has no unique key on `({key})`, so two clients can hold the \
                 same key"
            ),
            match column {
                Some(column) => {
                    format!("drop the column `{column}`, and make `({key})` the primary key")
                }
                None => format!("make `({key})` the primary key"),
            },
        ),
    };
    Some(Finding::refusal(Check::TableDefinition, cause, remedy))
}
