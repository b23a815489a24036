//! The table of a client, and the PostgreSQL schema that contains it.

use lockkit_core::{Error, Result};

use crate::common::table::TableName;
use crate::server::format::dialect::Dialect;

/// The table of a client, and the value of `schema=`.
#[derive(Debug)]
pub(crate) struct Location {
    pub(crate) table: TableName,
    /// Safe inside both quoted identifiers and string literals.
    pub(crate) schema: Option<String>,
}

impl Location {
    pub(crate) fn new(dialect: Dialect, table: TableName, schema: Option<&str>) -> Result<Self> {
        if schema.is_some() && dialect == Dialect::MySql {
            return Err(Error::configuration(
                "option `schema` applies only to PostgreSQL; MySQL uses the database of the \
                 connection",
            ));
        }
        // `pg_temp` would give each session its own table.
        let is_valid = |name: &str| {
            (1..=63).contains(&name.len())
                && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c))
                && !name.starts_with("pg_")
        };
        if !schema.is_none_or(is_valid) {
            return Err(Error::configuration(
                "option `schema` must be 1 to 63 characters from A-Z, a-z, 0-9, `_` and `-`, and \
                 must not start with `pg_`",
            ));
        }
        Ok(Self { table, schema: schema.map(str::to_owned) })
    }

    /// Returns `None` if the search path selects the schema.
    pub(crate) fn qualifier(&self) -> Option<Qualifier> {
        let unqualified = format!("\"{}", self.table.as_str());
        let qualified = format!("\"{}\".{unqualified}", self.schema.as_ref()?);
        Some(Qualifier { unqualified, qualified })
    }
}

/// Adds the schema to the table and sequence names in a statement.
///
/// Unlike `search_path`, qualified names need no session state, so they work behind a transaction
/// pooler. Statements write these names as `"table"` and `"table_fence"`, and no value can contain
/// a double quote. Notification channels and advisory keys keep the unqualified name, so they are
/// shared with clients that reach the table through their search path.
#[derive(Debug)]
pub(crate) struct Qualifier {
    unqualified: String,
    qualified: String,
}

impl Qualifier {
    pub(crate) fn apply(&self, sql: &str) -> String {
        sql.replace(&self.unqualified, &self.qualified)
    }
}
