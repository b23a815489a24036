//! The statements of the `table` strategy. Each runs as its own transaction.
//!
//! Their meaning is FROZEN: processes of different lockkit versions share one file.

use lockkit_core::{Mode, Token};
use sqlx::Row;
use sqlx::sqlite::SqliteRow;

use super::Statement;
use crate::common::snapshot::{KeySnapshot, ModeGroup};
use crate::common::table::{TableName, decode_mode};

/// The statements for one table. In the parameter lists, "token" is the claim token and "boot" is
/// the machine's boot ID.
#[derive(Debug)]
pub(crate) struct TableStatements {
    /// `?1` key, `?2` token, `?3` mode, `?4` label, `?5` boot, `?6` now, `?7` expires, `?8` the minimum
    /// fencing token: grants the claim unless it conflicts with another.
    exclusive: Statement,
    shared: Statement,
    permit: Statement,
    /// `?1` key, `?2` token, `?3` boot, `?4` now, `?5` expires: extends an unexpired claim. It
    /// never shortens the claim, because requests can arrive out of order.
    pub(crate) renew: Statement,
    /// Like `renew`, and returns the fencing token.
    pub(crate) recover: Statement,
    /// Like `renew`, but sets the expiry to exactly `?5`.
    pub(crate) linger: Statement,
    /// Like `recover`, for the claim with the mode `?8` whose token is `?2` or `?7`. Also stores
    /// the token `?2` and the label `?6`.
    pub(crate) resume: Statement,
    /// `?1` key, `?2` token: deletes the claim's rows.
    pub(crate) release: Statement,
    /// Like `release`, and returns the mode of each deleted row.
    pub(crate) release_all: Statement,
    /// `?1` key, `?2` token, `?3` boot, `?4` now, `?5` expires: inserts a writer's intent marker.
    pub(crate) set_intent: Statement,
    /// Extends an unexpired marker, with the parameters of `set_intent`.
    pub(crate) refresh_intent: Statement,
    /// `?1` key, `?2` token: deletes the claim's intent marker.
    pub(crate) clear_intent: Statement,
    /// `?1` key, `?2` boot, `?3` now: returns one summary row per mode, with its oldest claim.
    pub(crate) read: Statement,
    /// `?1` key, `?2` boot, `?3` now: deletes all unexpired claims of the key.
    pub(crate) force_release: Statement,
    /// Like `force_release`, for the claim with the fencing token `?4`.
    pub(crate) force_fence: Statement,
    /// Like `force_release`, for the claim with the claim token `?4`.
    pub(crate) force_token: Statement,
    /// `?1` boot, `?2` now: returns at most `?5` keys in `?3..?4`, and whether each is held.
    pub(crate) list: Statement,
    /// `?1` boot, `?2` now: deletes the expired rows of all keys.
    pub(crate) sweep: Statement,
    /// Takes the write lock and writes nothing.
    pub(crate) probe: Statement,
    /// `?1` boot: returns a row if the file has been used since the machine booted.
    pub(crate) find_boot: Statement,
    /// `?1` boot, `?2` now, `?3` the wall clock in microseconds: advances the fencing counter by
    /// inserting a marker row for this boot.
    pub(crate) record_boot: Statement,
    /// Reads the last fencing token.
    pub(crate) counter: Statement,
}

/// The last fencing token, as `AUTOINCREMENT` determines it. A NULL id takes the next one.
const COUNTER: &str = "max(coalesce((SELECT seq FROM sqlite_sequence WHERE name = '{t}'), 0), \
                       coalesce((SELECT max(id) FROM \"{t}\"), 0))";

impl TableStatements {
    pub(crate) fn new(table: &TableName) -> Self {
        let t = table.as_str();
        let new = |text: String| Statement::new(text.replace("{t}", t));
        let insert = |conflict: &str, suffix: &str| {
            new(format!(
                "INSERT INTO \"{{t}}\" (id, key, token, mode, label, boot, since, expires) \
                 SELECT CASE WHEN ?8 > {COUNTER} THEN ?8 END, \
                 ?1, ?2, ?3, ?4, ?5, ?6, ?7 WHERE NOT EXISTS (SELECT 1 FROM \"{{t}}\" \
                 WHERE key = ?1 AND boot = ?5 AND expires > ?6 AND {conflict}){suffix}"
            ))
        };
        let extend = |expiry: &str, suffix: &str| {
            new(format!(
                "UPDATE \"{{t}}\" SET expires = {expiry} WHERE key = ?1 AND token = ?2 AND mode > -2 \
                 AND boot = ?3 AND expires > ?4{suffix}"
            ))
        };
        let force_release = |suffix: &str| {
            new(format!(
                "DELETE FROM \"{{t}}\" WHERE key = ?1 AND mode > -2 AND boot = ?2 \
                 AND expires > ?3{suffix}"
            ))
        };
        let one = |text: &str| new(text.to_owned());
        Self {
            exclusive: insert("mode <> -2", ""),
            shared: insert("mode <> -1", ""),
            permit: insert(
                "mode <> ?3",
                " AND (SELECT count(*) FROM \"{t}\" WHERE key = ?1 AND boot = ?5 \
                 AND expires > ?6 AND mode = ?3) < ?3",
            ),
            renew: extend("max(expires, ?5)", ""),
            recover: extend("max(expires, ?5)", " RETURNING id"),
            linger: extend("?5", ""),
            resume: one("UPDATE \"{t}\" SET token = ?2, label = ?6, \
                 expires = iif(token = ?2, max(expires, ?5), ?5) \
                 WHERE key = ?1 AND token IN (?2, ?7) AND mode = ?8 AND boot = ?3 \
                 AND expires > ?4 RETURNING id"),
            release: one("DELETE FROM \"{t}\" WHERE key = ?1 AND token = ?2"),
            release_all: one("DELETE FROM \"{t}\" WHERE key = ?1 AND token = ?2 RETURNING mode"),
            set_intent: one("INSERT INTO \"{t}\" (key, token, mode, boot, since, expires) \
                 VALUES (?1, ?2, -2, ?3, ?4, ?5)"),
            refresh_intent: one("UPDATE \"{t}\" SET expires = ?5 WHERE key = ?1 AND token = ?2 \
                 AND mode = -2 AND boot = ?3 AND expires > ?4"),
            clear_intent: one("DELETE FROM \"{t}\" WHERE key = ?1 AND token = ?2 AND mode = -2"),
            read: one("SELECT m.mode, m.claims, m.soonest, m.latest, \
                 c.id, c.token, c.label, c.since FROM (SELECT mode, count(*) AS claims, \
                 min(expires) AS soonest, max(expires) AS latest, min(id) AS oldest \
                 FROM \"{t}\" WHERE key = ?1 AND boot = ?2 AND expires > ?3 GROUP BY mode) AS m \
                 JOIN \"{t}\" AS c ON c.id = m.oldest ORDER BY c.id"),
            list: one("SELECT key, max(boot = ?1 AND expires > ?2 AND mode > -2) FROM \"{t}\" \
                 WHERE key >= ?3 AND key < ?4 GROUP BY key ORDER BY key LIMIT ?5"),
            force_release: force_release(""),
            force_fence: force_release(" AND id = ?4"),
            force_token: force_release(" AND token = ?4"),
            sweep: one("DELETE FROM \"{t}\" WHERE boot <> ?1 OR expires <= ?2"),
            counter: new(format!("SELECT {COUNTER}")),
            probe: one("DELETE FROM \"{t}\" WHERE id = -1"),
            find_boot: one("SELECT 1 FROM \"{t}\" WHERE key = x'' AND boot = ?1"),
            record_boot: one("INSERT INTO \"{t}\" (id, key, token, mode, boot, since, expires) \
                 SELECT max(?3, 67108864 + coalesce((SELECT seq FROM sqlite_sequence \
                 WHERE name = '{t}'), 0)), x'', x'', -3, ?1, ?2, 9223372036854775807 \
                 WHERE NOT EXISTS (SELECT 1 FROM \"{t}\" WHERE key = x'' AND boot = ?1)"),
        }
    }

    /// The statement that grants a claim of this mode.
    pub(crate) fn acquire(&self, mode: Mode) -> &Statement {
        match mode {
            Mode::Shared => &self.shared,
            Mode::Permit { .. } => &self.permit,
            _ => &self.exclusive,
        }
    }
}

/// Decodes the result of [`TableStatements::read`].
pub(crate) fn decode_claims(rows: &[SqliteRow], now: i64) -> Result<KeySnapshot, sqlx::Error> {
    let groups = rows.iter().map(read_group).collect::<Result<Vec<_>, _>>()?;
    Ok(KeySnapshot::new(groups.into_iter().flatten().collect(), now))
}

/// Returns `None` for a mode that this version does not know.
fn read_group(row: &SqliteRow) -> Result<Option<ModeGroup>, sqlx::Error> {
    let mode_code = row.try_get(0)?;
    let Some(mode) = decode_mode(mode_code) else { return Ok(None) };
    let token: Vec<u8> = row.try_get(5)?;
    Ok(Some(ModeGroup {
        mode_code,
        mode,
        claims: row.try_get(1)?,
        first_expiry: row.try_get(2)?,
        last_expiry: row.try_get(3)?,
        fence: row.try_get(4)?,
        token: Token::from_slice(&token),
        label: row.try_get(6)?,
        since: row.try_get(7)?,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::strategy::Strategy;

    /// FROZEN: any change must remain compatible with older processes that use the same file.
    #[test]
    fn golden_statements() {
        let s = TableStatements::new(&TableName::or_default(None, Strategy::Table).unwrap());
        let all = [
            &s.exclusive,
            &s.shared,
            &s.permit,
            &s.renew,
            &s.recover,
            &s.linger,
            &s.release,
            &s.release_all,
            &s.set_intent,
            &s.refresh_intent,
            &s.clear_intent,
            &s.read,
            &s.force_release,
            &s.force_fence,
            &s.force_token,
            &s.sweep,
            &s.probe,
            &s.find_boot,
            &s.record_boot,
            &s.counter,
            &s.resume,
        ];
        let text: String = all.iter().map(|s| format!("{};\n", s.0)).collect();
        assert_eq!(text, include_str!("golden/statements.sql"));
    }
}
