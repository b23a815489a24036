//! The record of a database's incarnations, which is FROZEN.
//!
//! Each [`Sighting`] is a row of the watermark table. Its `name` starts with the byte 0xFF, so it is not
//! the name of a watermark. A row is added for each restart or failover.

use lockkit_core::support::Sighting;

use super::dialect::{Dialect, WRITABLE};
use super::hex::literal;
use super::statement::Statement;
use crate::common::table::TableName;

/// Precedes the name of a sighting.
pub(crate) const PREFIX: &[u8] = b"\xFFserver:";

/// The first name after those that start with [`PREFIX`].
const END: &[u8] = b"\xFFserver;";

fn identifier(dialect: Dialect, lock_table: &TableName) -> String {
    match dialect {
        Dialect::Postgres => format!("\"{}\"", lock_table.watermarks()),
        Dialect::MySql => lock_table.watermarks(),
    }
}

/// Returns the hex-encoded name and the value of each sighting.
pub(crate) fn read(dialect: Dialect, lock_table: &TableName) -> String {
    let table = identifier(dialect, lock_table);
    let hex = if dialect == Dialect::MySql { "HEX(name)" } else { "encode(name, 'hex')" };
    let from = literal(dialect, PREFIX);
    let until = literal(dialect, END);
    format!("SELECT {hex}, value FROM {table} WHERE name >= {from} AND name < {until}")
}

/// Stores `sighting`, or updates the flags of the stored one, and then [`read`]s all of them. In
/// PostgreSQL, the first row is no sighting. It writes nothing if nothing has changed.
pub(crate) fn store(dialect: Dialect, lock_table: &TableName, sighting: &Sighting) -> Statement {
    let table = identifier(dialect, lock_table);
    let name = literal(dialect, &[PREFIX, sighting.name().as_bytes()].concat());
    let value = sighting.value();
    let base = Sighting::FLAGS;
    let flags = value % base;
    let write = match dialect {
        // The record must survive the crash that it is to reveal.
        Dialect::Postgres => format!(
            "SELECT CASE current_setting('synchronous_commit') WHEN 'off' \
             THEN set_config('synchronous_commit', 'on', true) END; \
             INSERT INTO {table} AS w (name, value) SELECT {name}, {value} WHERE NOT EXISTS \
             (SELECT FROM {table} WHERE name = {name} AND value % {base} = {flags}) \
             ON CONFLICT (name) DO UPDATE SET value = w.value - w.value % {base} + {flags}"
        ),
        Dialect::MySql => format!(
            "INSERT INTO {table} (name, value) VALUES ({name}, {value} * {WRITABLE}) \
             ON DUPLICATE KEY UPDATE value = value - value % {base} + {flags}"
        ),
    };
    Statement::unprepared(dialect, &format!("{write}; {}", read(dialect, lock_table)))
}
