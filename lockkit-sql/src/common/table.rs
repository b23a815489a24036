//! Table names and the stored encoding of modes.

use std::num::NonZeroU32;
use std::time::Duration;

use lockkit_core::{Error, Mode, Result};

use crate::common::strategy::Strategy;

/// The mode code of an intent marker. A writer that waits for readers stores this marker to block
/// new readers. The marker does not hold the key.
pub(crate) const INTENT: i64 = -2;

/// How long an intent marker lasts unless refreshed, and so how long a crashed writer blocks
/// readers.
pub(crate) const INTENT_TTL: Duration = Duration::from_secs(2);

/// The value of the `mode` column. FROZEN: do not change.
pub(crate) fn encode_mode(mode: Mode) -> Result<i64> {
    match mode {
        Mode::Exclusive => Ok(0),
        Mode::Shared => Ok(-1),
        Mode::Permit { limit } => Ok(i64::from(limit.get())),
        // A mode that this crate does not know yet.
        other => Err(Error::unsupported("sql", &format!("mode `{other}`"))),
    }
}

/// The inverse of [`encode_mode`]. An intent marker counts as exclusive.
pub(crate) fn decode_mode(code: i64) -> Option<Mode> {
    match code {
        0 | INTENT => Some(Mode::Exclusive),
        -1 => Some(Mode::Shared),
        limit => {
            u32::try_from(limit).ok().and_then(NonZeroU32::new).map(|limit| Mode::Permit { limit })
        }
    }
}

/// A validated table name. It needs no escaping and is unaffected by case folding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TableName(String);

impl TableName {
    /// Validates `name`, or returns the default table of `strategy`.
    pub(crate) fn or_default(name: Option<&str>, strategy: Strategy) -> Result<Self> {
        Self::new(name.unwrap_or(match strategy {
            Strategy::Table => "lockkit_claims",
            Strategy::Version => "lockkit_versions",
            Strategy::ForUpdate | Strategy::Advisory => "lockkit_rows",
        }))
    }

    pub(crate) fn new(name: &str) -> Result<Self> {
        let valid = name.len() <= 48
            && name.starts_with(|c: char| c.is_ascii_lowercase() || c == '_')
            && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_')
            && !name.starts_with("sqlite_");
        if valid {
            return Ok(Self(name.to_owned()));
        }
        Err(Error::configuration(
            "invalid table name: use 1 to 48 characters from a-z, 0-9 and `_`, and do not start \
             with a digit or `sqlite_`",
        ))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// The name of the table that stores this table's watermarks. It fits the servers' limit of 63
    /// characters. FROZEN: do not change.
    pub(crate) fn watermarks(&self) -> String {
        format!("{}_watermarks", self.0)
    }

    /// Converts a stored watermark, which is `None` if it is not an integer.
    pub(crate) fn decode_watermark(&self, stored: Option<i64>) -> Result<u64> {
        stored.and_then(|value| u64::try_from(value).ok()).ok_or_else(|| {
            Error::configuration(format!(
                "cannot read the watermark: its value in the table `{}` is negative or not a 64-bit \
                 integer",
                self.watermarks()
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mode_codes_are_frozen() {
        let permit = |n| Mode::Permit { limit: NonZeroU32::new(n).unwrap() };
        for (m, n) in [
            (Mode::Exclusive, 0),
            (Mode::Shared, -1),
            (permit(1), 1),
            (permit(u32::MAX), 4_294_967_295),
        ] {
            assert_eq!(encode_mode(m).unwrap(), n);
            assert_eq!(decode_mode(n), Some(m));
        }
        assert_eq!(decode_mode(INTENT), Some(Mode::Exclusive));
        assert_eq!(decode_mode(-3), None);
        assert_eq!(decode_mode(i64::MAX), None);
    }

    #[test]
    fn table_names_are_validated() {
        for good in ["lockkit_claims", "a", "_1", &"x".repeat(48)] {
            assert!(TableName::new(good).is_ok(), "{good}");
        }
        for bad in ["", "1a", "A", "a b", "a\"b", "a;b", "sqlite_x", "é", &"x".repeat(49)] {
            assert!(TableName::new(bad).is_err(), "{bad}");
        }
    }
}
