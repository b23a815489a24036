//! Finds the missing privileges that locking a single key may not reveal.
//!
//! A ping already fails without `SELECT` or `UPDATE`. But a key that has a row may be granted
//! without `INSERT`, and a sweep that lacks `DELETE` fails in the background.

use lockkit_core::support::ErrorClass;

use crate::common::strategy::Strategy;
use crate::common::table::TableName;
use crate::server::config::options::SqlOptions;
use crate::server::driver::probe::Queryable;
use crate::server::error::SqlError;
use crate::server::format::dialect::Dialect;

/// The PostgreSQL functions of `advisory` that an uncontended exclusive lock does not call.
const ADVISORY_FUNCTIONS: [&str; 5] = [
    "pg_advisory_lock(bigint)",
    "pg_advisory_lock_shared(bigint)",
    "pg_try_advisory_lock_shared(bigint)",
    "pg_advisory_unlock_shared(bigint)",
    "pg_advisory_unlock_all()",
];

/// A privilege that a strategy needs.
#[derive(Debug)]
pub(crate) struct Privilege {
    /// In PostgreSQL, a condition that is true if the user has the privilege. In MySQL, whose
    /// catalog omits the privileges of roles, a statement that needs the privilege and has no effect.
    test: String,
    warning: String,
}

impl Privilege {
    /// The privileges to check for a client with these `options`.
    pub(crate) fn all(dialect: Dialect, options: &SqlOptions, table: &TableName) -> Vec<Self> {
        let strategy = options.strategy;
        let new = |test, name: String, consequence| Self {
            test,
            warning: format!("the user lacks {name}, so {consequence}"),
        };
        let table = table.as_str();
        let (insert, delete) = match dialect {
            Dialect::Postgres => (
                format!(r#"has_any_column_privilege('"{table}"', 'INSERT')"#),
                format!(r#"has_table_privilege('"{table}"', 'DELETE')"#),
            ),
            Dialect::MySql => (
                format!("EXPLAIN INSERT IGNORE INTO `{table}` (name) VALUES ('')"),
                format!("EXPLAIN DELETE FROM `{table}` WHERE FALSE"),
            ),
        };
        let mut all = Vec::new();
        if options.fences {
            all.push(new(
                insert,
                format!("INSERT on the table `{table}`"),
                "it cannot lock new keys",
            ));
        }
        // `version` keeps its rows, because they store the fencing tokens.
        if options.fences && strategy != Strategy::Version {
            let consequence = "it cannot delete unused rows and the table grows with every new key";
            all.push(new(delete, format!("DELETE on the table `{table}`"), consequence));
        }
        if (dialect, strategy) == (Dialect::Postgres, Strategy::Advisory) {
            all.extend(ADVISORY_FUNCTIONS.map(|function| {
                let test = format!("has_function_privilege('{function}', 'EXECUTE')");
                new(test, format!("EXECUTE on `{function}`"), "waiting or shared locks fail")
            }));
        }
        all
    }
}

/// Statements without an effect that need `SELECT`, `INSERT` and `UPDATE` on `table`, whose columns
/// are `name` and a number.
pub(crate) fn probe_upsert(table: &str) -> String {
    format!(
        "EXPLAIN INSERT INTO {table} VALUES ('', 0); \
         EXPLAIN UPDATE {table} SET name = name WHERE name = ''"
    )
}

/// Returns a warning for each of `privileges` that the user lacks.
///
/// # Errors
/// If the connection fails or the table does not exist.
pub(crate) async fn find_missing(
    session: &mut impl Queryable,
    dialect: Dialect,
    privileges: &[Privilege],
) -> Result<Vec<String>, SqlError> {
    let mut warnings = Vec::new();
    match dialect {
        Dialect::Postgres => {
            let tests: Vec<_> =
                privileges.iter().map(|p| format!("SELECT {}::int::bigint", p.test)).collect();
            let rows = session.query(&tests.join("; ")).await?.rows;
            let missing = privileges.iter().zip(rows).filter(|(_, row)| row.int(0).ok() == Some(0));
            warnings.extend(missing.map(|(privilege, _)| privilege.warning.clone()));
        }
        Dialect::MySql => {
            for privilege in privileges {
                match session.query(&privilege.test).await {
                    Ok(_) => {}
                    Err(error) if error.class == ErrorClass::Permission => {
                        warnings.push(privilege.warning.clone());
                    }
                    Err(error) => return Err(error),
                }
            }
        }
    }
    Ok(warnings)
}
