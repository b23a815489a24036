//! The benchmark baseline: an insert and a delete, each in its own transaction. It has its own
//! statements, because reusing a strategy's would hide regressions in that strategy.

use lockkit_core::{Deadline, Key, Result};

use crate::common::strategy::Strategy;
use crate::common::table::TableName;
use crate::sqlite::client::Client;
use crate::sqlite::client::retry::{Accept, retry};
use crate::sqlite::format::Statement;

#[derive(Debug)]
pub(super) struct BaselineWrites([Statement; 2]);

impl BaselineWrites {
    pub(super) fn new(strategy: Strategy, table: &TableName) -> Self {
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

    /// Runs both statements on a row whose name differs from `key`, so the key's lock is
    /// unaffected.
    pub(super) async fn write(&self, client: &Client, key: &Key, deadline: Deadline) -> Result<()> {
        let name = [b"\0", key.as_str().as_bytes()].concat();
        for statement in &self.0 {
            let mut conn = client.writer.acquire(&client.db, deadline.restarted()).await?;
            let query = || sqlx::query(statement.sql()).bind(name.clone());
            retry!(conn, Accept::AnyFile, conn.execute(query()).await)?;
        }
        Ok(())
    }
}
