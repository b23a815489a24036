//! The statements of the `version` strategy. Each runs as its own transaction.

use lockkit_core::Token;
use sqlx::Row;
use sqlx::sqlite::SqliteRow;

use super::Statement;
use crate::common::snapshot::nanos_between;
use crate::common::table::TableName;
use crate::common::version::VersionRow;

/// The statements for one table. Unless noted, `?1` is the key, `?2` the claim token, `?3` the boot
/// ID, `?4` the current time and `?5` the new expiry.
///
/// Their meaning is FROZEN: processes of different lockkit versions share one file.
#[derive(Debug)]
pub(crate) struct VersionStatements {
    pub(crate) read: Statement,
    /// Grants a key that has no row. `?6` is the label. `?7`, the wall clock in microseconds, is
    /// the first version, so it exceeds the versions of a deleted row.
    pub(crate) insert: Statement,
    /// Like `insert`, for a free row whose version is still `?8`. After a reboot the version jumps
    /// by 2^26, because a power failure may have lost the latest versions.
    pub(crate) update: Statement,
    pub(crate) renew: Statement,
    /// Sets an unexpired claim to expire exactly at `?5`.
    pub(crate) linger: Statement,
    /// As [`TableStatements::resume`](super::table::TableStatements::resume).
    pub(crate) resume: Statement,
    pub(crate) release: Statement,
    /// As [`TableStatements::list`](super::table::TableStatements::list).
    pub(crate) list: Statement,
    /// `?2` is the expected version, and `?5` the expected claim token or null.
    pub(crate) force_release: Statement,
    pub(crate) probe: Statement,
}

impl VersionStatements {
    pub(crate) fn new(table: &TableName) -> Self {
        let new = |text: &str| Statement::new(text.replace("{t}", table.as_str()));
        Self {
            read: new("SELECT version, token, label, since, expires, \
                       boot = ?3 AND expires > ?4 FROM \"{t}\" WHERE key = ?1"),
            insert: new("INSERT INTO \"{t}\" (key, version, token, label, boot, since, expires) \
                         VALUES (?1, ?7, ?2, ?6, ?3, ?4, ?5) ON CONFLICT (key) DO NOTHING \
                         RETURNING version"),
            update: new(
                "UPDATE \"{t}\" SET version = CASE boot WHEN ?3 THEN max(version + 1, ?7) \
                 ELSE max(version + 67108864, ?7) END, token = ?2, label = ?6, boot = ?3, \
                 since = ?4, expires = ?5 WHERE key = ?1 AND version = ?8 \
                 AND (boot <> ?3 OR expires <= ?4) RETURNING version",
            ),
            renew: new("UPDATE \"{t}\" SET expires = max(expires, ?5) \
                        WHERE key = ?1 AND token = ?2 AND boot = ?3 AND expires > ?4"),
            linger: new("UPDATE \"{t}\" SET expires = ?5 \
                         WHERE key = ?1 AND token = ?2 AND boot = ?3 AND expires > ?4"),
            resume: new("UPDATE \"{t}\" SET token = ?2, label = ?6, \
                 expires = iif(token = ?2, max(expires, ?5), ?5) \
                         WHERE key = ?1 AND token IN (?2, ?7) AND ?8 = 0 AND boot = ?3 \
                         AND expires > ?4 RETURNING version"),
            release: new("UPDATE \"{t}\" SET token = x'', expires = 0 \
                          WHERE key = ?1 AND token = ?2"),
            force_release: new("UPDATE \"{t}\" SET token = x'', expires = 0 \
                        WHERE key = ?1 AND version = ?2 AND boot = ?3 AND expires > ?4 \
                        AND token = coalesce(?5, token)"),
            list: new("SELECT key, boot = ?1 AND expires > ?2 FROM \"{t}\" \
                       WHERE key >= ?3 AND key < ?4 ORDER BY key LIMIT ?5"),
            probe: new("UPDATE \"{t}\" SET expires = 0 WHERE key = x''"),
        }
    }
}

/// Decodes the result of [`VersionStatements::read`].
pub(crate) fn decode_version(rows: &[SqliteRow], now: i64) -> sqlx::Result<Option<VersionRow>> {
    let Some(row) = rows.first() else { return Ok(None) };
    let token: Vec<u8> = row.try_get(1)?;
    Ok(Some(VersionRow {
        version: row.try_get(0)?,
        token: Token::from_slice(&token),
        label: row.try_get(2)?,
        held_for: nanos_between(row.try_get(3)?, now),
        expires_in: nanos_between(now, row.try_get(4)?),
        is_held: row.try_get(5)?,
    }))
}
