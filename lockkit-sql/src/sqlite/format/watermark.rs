//! The table of watermarks and its statements. The table's name and definition are FROZEN.

use super::Statement;
use crate::common::listing::PAGE_SIZE;
use crate::common::table::TableName;

#[derive(Debug)]
pub(crate) struct WatermarkStatements {
    /// Returns a row if the table exists. The error "no such table" would not prove the opposite:
    /// while the file is locked, SQLite can derive it from an outdated copy of the schema.
    pub(crate) exists: Statement,
    /// The text of the statement that creates the table.
    pub(crate) create: String,
    /// Raises the watermark `?1` to `?2`.
    pub(crate) raise: Statement,
    /// Deletes the watermark `?1`.
    pub(crate) remove: Statement,
    /// Returns the first [`PAGE_SIZE`] names in `?1..?2`.
    pub(crate) list: Statement,
    table: String,
}

impl WatermarkStatements {
    pub(crate) fn new(lock_table: &TableName) -> Self {
        let table = lock_table.watermarks();
        Self {
            exists: Statement::new(format!(
                "SELECT 1 FROM sqlite_schema WHERE name = '{table}' COLLATE NOCASE"
            )),
            create: format!(
                "CREATE TABLE IF NOT EXISTS {table} (name BLOB PRIMARY KEY NOT NULL, value INTEGER NOT NULL)"
            ),
            raise: Statement::new(format!(
                "INSERT INTO {table} (name, value) VALUES (?1, ?2) \
                 ON CONFLICT (name) DO UPDATE SET value = max(value, excluded.value)"
            )),
            remove: Statement::new(format!("DELETE FROM {table} WHERE name = ?1")),
            list: Statement::new(format!(
                "SELECT name FROM {table} WHERE name >= ?1 AND name < ?2 ORDER BY name LIMIT {PAGE_SIZE}"
            )),
            table,
        }
    }

    /// Builds a statement with `count` names as its parameters. It returns the index and the value of
    /// each one that exists.
    pub(crate) fn read(&self, count: usize) -> String {
        let names: Vec<_> = (0..count).map(|index| format!("({index}, ?)")).collect();
        let table = &self.table;
        let names = names.join(", ");
        format!("SELECT column1, value FROM (VALUES {names}) CROSS JOIN {table} ON name = column2")
    }
}
