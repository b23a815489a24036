//! The benchmark baseline: two writes to one row, each in its own transaction. That is the minimum
//! cost of a lock in a table. The baseline has its own statements, because reusing a strategy's
//! would hide regressions in that strategy.

use lockkit_core::{Deadline, Key, Result};
use md5::{Digest, Md5};

use crate::common::strategy::Strategy;
use crate::common::table::TableName;
use crate::server::client::{Client, RequestOrder};
use crate::server::format::dialect::Dialect;
use crate::server::format::statement::{Statement, Value};
use crate::server::pool::Via;

/// An upsert and an update for the table of one strategy.
#[derive(Debug)]
pub(crate) struct BaselineWrites([Statement; 2]);

impl BaselineWrites {
    pub(crate) fn new(dialect: Dialect, strategy: Strategy, table: &TableName) -> Self {
        // The columns other than `name`, their initial values, and the column to increment.
        let (columns, values, counter) = match (strategy, dialect) {
            (Strategy::Table, Dialect::Postgres) => {
                ("mode, claims, ends, since", "0, '', 0, 0", "since")
            }
            (Strategy::Table, Dialect::MySql) => {
                ("mode, claims, ends, since, fence", "0, '', 0, 0, 0", "since")
            }
            (Strategy::Version, _) => {
                ("version, token, label, since, ends", "0, '', '', 0, 0", "since")
            }
            (_, Dialect::Postgres) => ("part, fence, used", "0, 0, now()", "fence"),
            (_, Dialect::MySql) => ("part, fence, used", "0, 0, UNIX_TIMESTAMP()", "fence"),
        };
        let (table, on_conflict) = match (dialect, strategy) {
            (Dialect::MySql, _) => (format!("`{}`", table.as_str()), "ON DUPLICATE KEY UPDATE"),
            (_, Strategy::Table | Strategy::Version) => {
                (format!("\"{}\"", table.as_str()), "ON CONFLICT (name) DO UPDATE SET")
            }
            _ => (format!("\"{}\"", table.as_str()), "ON CONFLICT (name, part) DO UPDATE SET"),
        };
        let increment = format!("{counter} = {table}.{counter} + 1");
        let texts = [
            format!(
                "INSERT INTO {table} (name, {columns}) VALUES ({{name}}, {values}) {on_conflict} {increment}"
            ),
            format!("UPDATE {table} SET {increment} WHERE name = {{name}}"),
        ];
        Self(texts.map(|text| Statement::new(dialect, &text, &["name"])))
    }

    /// Two round trips, which are the minimum cost of a lock that writes nothing.
    pub(crate) fn without_table(dialect: Dialect) -> Self {
        Self(["SELECT 1", "SELECT 2"].map(|text| Statement::new(dialect, text, &[])))
    }

    /// Runs both statements on a row named after a hash of `key`, so the key's lock is unaffected.
    pub(crate) async fn write(
        &self,
        client: &Client,
        key: &Key,
        order: &RequestOrder,
        deadline: Deadline,
    ) -> Result<()> {
        let mut name = vec![0];
        name.extend(Md5::digest(key.as_str()).iter());
        let args = [("name", Value::Bytes(&name))];
        for statement in &self.0 {
            client
                .execute_in_order(Via::AnyConnection, statement, &args, deadline, Some(order))
                .await?;
        }
        Ok(())
    }
}
