//! The statement that renews many claims, and its list parameter.

use std::fmt::Write as _;

use lockkit_core::{Key, Token};

use super::Statement;
use crate::common::strategy::Strategy;
use crate::common::table::TableName;

/// Identifies at most one row.
#[derive(Debug)]
pub(crate) struct ClaimRow {
    pub(crate) key: Key,
    pub(crate) token: Token,
    /// The row ID. Only the `table` strategy needs it, because a key can have many rows there.
    pub(crate) id: Option<i64>,
}

/// `?1` the result of [`encode`], `?2` boot, `?3` now, `?4` expires: extends the listed claims
/// under the conditions of the strategy's `renew`.
///
/// Each entry matches at most one row, so all claims were extended if as many rows changed.
/// `RETURNING` would identify them, but holds the write lock until the client has read the rows.
/// `CROSS JOIN` fixes the join order, so the table is never scanned.
pub(crate) fn renew_statement(strategy: Strategy, table: &TableName) -> Statement {
    let table = table.as_str();
    let is_claim_row = match strategy {
        Strategy::Version => "",
        _ => " AND c.id = entry.value ->> 2 AND c.mode > -2",
    };
    Statement::new(format!(
        "UPDATE \"{table}\" SET expires = max(expires, ?4) WHERE rowid IN (\
         SELECT c.rowid FROM json_each(?1) AS entry CROSS JOIN \"{table}\" AS c \
         WHERE c.key = unhex(entry.value ->> 0) AND c.token = unhex(entry.value ->> 1) \
         AND c.boot = ?2 AND c.expires > ?3{is_claim_row})"
    ))
}

/// Encodes `rows` as a JSON array of `[key, token, id]`, with the key and token in hexadecimal. One
/// prepared statement then serves batches of any size.
pub(crate) fn encode<'a>(rows: impl Iterator<Item = &'a ClaimRow>) -> String {
    let mut json = String::from("[");
    for (index, row) in rows.enumerate() {
        let separator = if index == 0 { "" } else { "," };
        let key = hex::encode(row.key.as_str());
        let token = hex::encode(row.token.as_bytes());
        let _ = write!(json, r#"{separator}["{key}","{token}",{}]"#, row.id.unwrap_or_default());
    }
    json + "]"
}
