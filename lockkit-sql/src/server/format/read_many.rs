//! Reads the rows of many keys with one statement.

use lockkit_core::Key;

use super::dialect::Dialect;
use super::hex::literal;
use super::statement::Statement;

/// A query of a lock table, to which the keys are added for each request.
#[derive(Debug)]
pub(crate) struct ReadMany {
    dialect: Dialect,
    start: String,
}

impl ReadMany {
    /// The query selects `columns` and then the hex-encoded key, from the tables `from`.
    pub(super) fn new(dialect: Dialect, columns: &str, from: &str) -> Self {
        let key = if dialect == Dialect::MySql { "HEX(name)" } else { "encode(name, 'hex')" };
        Self { dialect, start: format!("SELECT {columns}, {key} FROM {from} WHERE name IN") }
    }

    /// `keys` must not be empty.
    pub(crate) fn statement(&self, keys: &[Key]) -> Statement {
        let literal = |key: &Key| literal(self.dialect, key.as_str().as_bytes());
        let keys: Vec<_> = keys.iter().map(literal).collect();
        Statement::unprepared(self.dialect, &format!("{} ({})", self.start, keys.join(", ")))
    }
}
