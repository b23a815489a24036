//! Parses and rewrites the row of a key. Times are microseconds on the server's clock.

use std::time::Duration;

use lockkit_core::Token;

use crate::common::snapshot::{KeySnapshot, ModeGroup};
use crate::common::table::{INTENT, decode_mode};
use crate::server::driver::connection::Row;
use crate::server::format::hex::decode_hex;

/// In a response with several rows, the key follows the columns that [`KeyRow`] reads.
pub(super) const KEY_COLUMN: usize = 7;

/// One claim in the `claims` column: `token ends since fence label;` (claim token, expiry, grant
/// time, fencing token, label). The numbers are zero-padded to give them fixed offsets, and the
/// label is hex-encoded. If the row's `ends` is 0, the key was released and all records are
/// ignored.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Record<'a> {
    token: &'a str,
    ends: i64,
    since: i64,
    fence: i64,
    label: &'a str,
    text: &'a str,
}

/// The row of a key, as read at `now`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KeyRow {
    mode: i64,
    pub(super) claims: String,
    ends: i64,
    /// When the intent marker of a waiting writer expires.
    pub(super) closed: i64,
    /// Until when releases send notifications.
    pub(super) waited: i64,
    pub(super) now: i64,
    /// The state that a long poll compares. Only MySQL returns it.
    pub(super) state: Option<i64>,
}

/// New values for a row's columns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RowUpdate {
    pub(super) claims: String,
    pub(super) ends: i64,
}

impl KeyRow {
    pub(super) fn read(row: &Row) -> Result<Self, sqlx::Error> {
        Ok(Self {
            mode: row.int(0)?,
            claims: row.ascii(1)?,
            ends: row.int(2)?,
            closed: row.int(3)?,
            waited: row.int(4)?,
            now: row.int(5)?,
            state: row.int(6).ok(),
        })
    }

    /// Skips malformed records, because rows may be edited manually.
    fn records(&self) -> impl Iterator<Item = Record<'_>> {
        self.claims.split_terminator(';').filter_map(Record::read)
    }

    fn live(&self) -> impl Iterator<Item = Record<'_>> {
        self.records().filter(|record| self.ends != 0 && record.ends > self.now)
    }

    /// The fencing token of the claim with this `token`, if the row has its record.
    pub(super) fn fence_of(&self, token: &str) -> Option<u64> {
        let record = self.records().find(|record| self.ends != 0 && record.token == token)?;
        u64::try_from(record.fence).ok()
    }

    /// Summarizes the unexpired claims and the intent marker.
    pub(super) fn snapshot(&self) -> KeySnapshot {
        let mut groups = Vec::new();
        let oldest = self.live().min_by_key(|record| record.fence);
        if let (Some(oldest), Some(mode)) = (oldest, decode_mode(self.mode)) {
            groups.push(ModeGroup {
                mode_code: self.mode,
                mode,
                claims: i64::try_from(self.live().count()).unwrap_or(i64::MAX),
                first_expiry: nanos(self.live().map(|record| record.ends).min().unwrap_or(0)),
                last_expiry: nanos(self.live().map(|record| record.ends).max().unwrap_or(0)),
                fence: oldest.fence,
                token: oldest.token.parse().ok(),
                label: decode_hex(oldest.label),
                since: nanos(oldest.since),
            });
        }
        if self.closed > self.now {
            groups.push(ModeGroup {
                mode_code: INTENT,
                mode: lockkit_core::Mode::Exclusive,
                claims: 1,
                first_expiry: nanos(self.closed),
                last_expiry: nanos(self.closed),
                fence: i64::MAX,
                token: None,
                label: None,
                since: nanos(self.now),
            });
        }
        KeySnapshot::new(groups, nanos(self.now))
    }

    /// Whether the key is held and release notifications stop within `margin`.
    pub(super) fn needs_watch(&self, margin: Duration) -> bool {
        let remaining = u128::try_from(self.waited.saturating_sub(self.now)).unwrap_or(0);
        self.ends > self.now && remaining < margin.as_micros()
    }

    /// Removes expired claims and those that `remove` selects. Also returns whether it selected
    /// any.
    pub(super) fn without(&self, remove: impl Fn(i64, Option<Token>) -> bool) -> (RowUpdate, bool) {
        let mut update = RowUpdate { claims: String::new(), ends: 0 };
        let mut found = false;
        for record in self.live() {
            if remove(record.fence, record.token.parse().ok()) {
                found = true;
            } else {
                update.claims.push_str(record.text);
                update.claims.push(';');
                update.ends = update.ends.max(record.ends);
            }
        }
        (update, found)
    }

    /// The row without expired or malformed records, if those make it appear held. The acquire
    /// statements only check the row's `ends` and count its records.
    pub(super) fn pruned(&self) -> Option<RowUpdate> {
        let (pruned, _) = self.without(|_, _| false);
        let differs = pruned.claims != self.claims || pruned.ends != self.ends;
        (self.ends > self.now && differs).then_some(pruned)
    }
}

impl<'a> Record<'a> {
    fn read(text: &'a str) -> Option<Self> {
        let mut parts = text.splitn(5, ' ');
        let token = parts.next()?;
        let mut number = || parts.next()?.parse().ok();
        let ends = number()?;
        let since = number()?;
        let fence = number()?;
        Some(Self { token, ends, since, fence, label: parts.next()?, text })
    }
}

fn nanos(micros: i64) -> i64 {
    micros.saturating_mul(1000)
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use lockkit_core::{Key, Mode};

    use super::*;

    const A: &str = "00000000000000000000000000000001";
    const B: &str = "00000000000000000000000000000002";

    fn row(mode: i64, claims: &str, ends: i64, closed: i64) -> KeyRow {
        KeyRow { mode, claims: claims.to_owned(), ends, closed, waited: 0, now: 1000, state: None }
    }

    /// FROZEN: the statements depend on the offset of each field.
    #[test]
    fn golden_record() {
        let text = format!("{A} 0000000000002000 0000000000000900 0000000000000000007 6869;");
        assert_eq!(
            (text.find(" 0000000000002000"), text.find(" 0000000000000000007")),
            (Some(32), Some(66))
        );
        let holder = row(0, &text, 2000, 0).snapshot().holder().unwrap();
        assert_eq!((holder.mode, holder.fence), (Mode::Exclusive, Some(7)));
        assert_eq!((holder.label.as_deref(), holder.token), (Some("hi"), A.parse().ok()));
        assert_eq!(holder.expires_in, Some(Duration::from_micros(1000)));
        assert_eq!(holder.held_for, Some(Duration::from_micros(100)));
    }

    #[test]
    fn expired_records_are_pruned() {
        let claims = format!("{A} 900 1 1 ;{B} 1100 2 2 ;");
        let row = row(2, &claims, 5000, 0);
        let key = Key::new("k").unwrap();
        let two = Mode::Permit { limit: NonZeroU32::new(2).unwrap() };
        assert!(!row.snapshot().blocks(&key, two).unwrap());
        let pruned = row.pruned().unwrap();
        assert_eq!((pruned.claims, pruned.ends), (format!("{B} 1100 2 2 ;"), 1100));
    }

    #[test]
    fn a_released_row_has_no_holder() {
        let claims = format!("{A} 2000 1 7 ;");
        assert!(row(0, &claims, 2000, 0).snapshot().holder().is_some());
        assert_eq!(row(0, &claims, 0, 0).snapshot().holder(), None);
    }

    #[test]
    fn malformed_records_hold_nothing() {
        for claims in ["", ";;", "x", "a b c d e;", "é 1 2 3 ;"] {
            let row = row(0, claims, 5000, 0);
            assert_eq!(row.snapshot().holder(), None, "{claims}");
            assert_eq!(row.pruned().unwrap().ends, 0, "{claims}");
        }
    }

    #[test]
    fn an_intent_marker_blocks_readers() {
        let row = row(-1, "", 0, 1500);
        assert_eq!(row.snapshot().free_in(Mode::Shared), Some(Duration::from_micros(500)));
        assert_eq!(row.snapshot().free_in(Mode::Exclusive), None);
    }
}
