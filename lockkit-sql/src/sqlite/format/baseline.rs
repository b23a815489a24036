//! The benchmark baseline: an insert and a delete, each in its own transaction. It has its own
//! statements, because reusing a strategy's would hide regressions in that strategy.

use crate::common::strategy::Strategy;
use crate::common::table::TableName;
use crate::sqlite::format::Statement;

#[derive(Debug)]
pub(crate) struct BaselineWrites(pub(crate) [Statement; 2]);

impl BaselineWrites {
    pub(crate) fn new(strategy: Strategy, table: &TableName) -> Self {
        let column = if strategy == Strategy::Version { "version" } else { "mode" };
        let table = table.as_str();
        // The row is already expired, so it holds nothing.
        let insert = format!(
            "INSERT OR IGNORE INTO \"{table}\" (key, {column}, token, boot, since, expires) \
             VALUES (?1, 0, x'', x'', 0, 0)"
        );
        let delete = format!("DELETE FROM \"{table}\" WHERE key = ?1");
        Self([insert, delete].map(Statement::new))
    }
}
