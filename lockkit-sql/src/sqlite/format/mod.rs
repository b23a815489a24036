//! The stored format: schemas, fencing tokens and the statements that maintain them.
//!
//! Their meaning is FROZEN, because processes of different lockkit versions share one file.
//!
//! Each claim or intent marker of `table` is a row. A release deletes the row, and active clients delete
//! expired ones. With `version`, each key has one permanent row, as on the servers.

pub(crate) mod baseline;
pub(crate) mod batch;
pub(crate) mod fencing;
pub(crate) mod schema;
pub(crate) mod table;
pub(crate) mod version;
pub(crate) mod watermark;

use std::sync::Arc;

use sqlx::AssertSqlSafe;

/// A reusable statement for one table.
#[derive(Debug, Clone)]
pub(crate) struct Statement(Arc<str>);

impl Statement {
    pub(crate) fn new(text: String) -> Self {
        Self(text.into())
    }

    /// Safe from injection: the only external input in the SQL is a validated table name.
    pub(crate) fn sql(&self) -> AssertSqlSafe<Arc<str>> {
        AssertSqlSafe(Arc::clone(&self.0))
    }
}
