//! The SQL that creates each strategy's table.

use lockkit_core::Result;

use super::watermark::WatermarkStatements;
use crate::common::strategy::Strategy;
use crate::common::table::TableName;
use crate::sqlite::error::unsupported_strategy;

/// Returns the SQL that creates the SQLite lock table for `strategy`, for use with `migrate=false`.
/// `name` overrides the default table name. Jobs also need [`sqlite_watermark_schema`].
///
/// # Errors
/// [`Error::Configuration`](lockkit_core::Error::Configuration) if `name` is not a valid table
/// name. [`Error::Unsupported`](lockkit_core::Error::Unsupported) for `for-update` and `advisory`.
pub fn sqlite_schema(strategy: Strategy, name: Option<&str>) -> Result<String> {
    if !matches!(strategy, Strategy::Table | Strategy::Version) {
        return Err(unsupported_strategy(strategy, "SQLite can only lock the whole file"));
    }
    let objects = schema_objects(strategy, &TableName::or_default(name, strategy)?);
    Ok(objects.into_iter().map(|(_, sql)| sql + ";\n").collect())
}

/// Returns the SQL that creates the SQLite table in which jobs record their runs, for use with
/// `migrate=false`. The arguments are those of [`sqlite_schema`], and describe the lock table.
///
/// # Errors
/// [`Error::Configuration`](lockkit_core::Error::Configuration) if `name` is not a valid table
/// name.
pub fn sqlite_watermark_schema(strategy: Strategy, name: Option<&str>) -> Result<String> {
    Ok(WatermarkStatements::new(&TableName::or_default(name, strategy)?).create + ";\n")
}

/// The name and definition of each object that `strategy` needs.
///
/// FROZEN: existing files are compared with these definitions, ignoring comments and formatting.
pub(crate) fn schema_objects(strategy: Strategy, table: &TableName) -> Vec<(String, String)> {
    let table = table.as_str();
    if strategy == Strategy::Version {
        return vec![(table.to_owned(), versions_table(table))];
    }
    let names = [table.to_owned(), format!("{table}_key"), format!("{table}_reclaim")];
    let definitions = claims_table(&names);
    names.into_iter().zip(definitions).collect()
}

/// `AUTOINCREMENT` never reuses an ID, even after deletions, so the ID can be the fencing token.
///
/// The trigger deletes a key's expired claims in the statement that grants it again. A delayed
/// renewal with an old timestamp then finds no row to revive.
fn claims_table([table, index, trigger]: &[String; 3]) -> [String; 3] {
    [
        format!(
            r#"CREATE TABLE "{table}" (
  id INTEGER PRIMARY KEY AUTOINCREMENT, -- the fencing token
  key BLOB NOT NULL,
  token BLOB NOT NULL,
  mode INTEGER NOT NULL, -- 0 exclusive, -1 shared, n > 0 permit of n, -2 waiting writer, -3 boot marker
  label TEXT,
  boot BLOB NOT NULL, -- the boot ID that since and expires refer to
  since INTEGER NOT NULL, -- nanoseconds since boot
  expires INTEGER NOT NULL
)"#
        ),
        format!(r#"CREATE INDEX "{index}" ON "{table}" (key)"#),
        format!(
            r#"CREATE TRIGGER "{trigger}" BEFORE INSERT ON "{table}" BEGIN
  DELETE FROM "{table}" WHERE key = NEW.key AND (boot <> NEW.boot OR expires <= NEW.since);
END"#
        ),
    ]
}

fn versions_table(table: &str) -> String {
    format!(
        r#"CREATE TABLE "{table}" (
  key BLOB PRIMARY KEY NOT NULL,
  version INTEGER NOT NULL, -- the fencing token, which increases with each grant
  token BLOB NOT NULL, -- token of the holder, empty after release
  label TEXT,
  boot BLOB NOT NULL, -- the boot ID that since and expires refer to
  since INTEGER NOT NULL, -- nanoseconds since boot
  expires INTEGER NOT NULL
)"#
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// FROZEN: changing a definition requires a migration.
    #[test]
    fn golden_schema() {
        let text = sqlite_schema(Strategy::Table, None).unwrap();
        assert_eq!(text, include_str!("golden/schema.sql"));
    }
}
