//! Which store issues the fencing tokens of a migration, and how that is recorded.
//!
//! A record in the stores decides that, because no configuration changes on all instances at once. Clients
//! that issued different stores' tokens side by side would issue them out of order. The record is a
//! watermark, so a delayed write cannot undo a later cut-over or rollback.

use std::fmt;

use lockkit_core::{Error, FenceOffset, Result};

/// How far a new offset lies above the latest fencing token. It covers the tokens that are issued
/// until the record is written, and keys whose tokens run ahead of the probed key's. For stores that
/// count microseconds, it is three years.
const MARGIN: u64 = 100_000_000_000_000;

/// Offsets are multiples of this, so that they are easy to copy.
const ROUNDING: u64 = 1_000_000_000_000;

/// One of the two stores of a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// The store that the locks are moving from.
    Old,
    /// The store that the locks are moving to.
    New,
}

impl Side {
    /// In the order in which keys are acquired.
    pub(super) const BOTH: [Self; 2] = [Self::Old, Self::New];

    pub(super) const fn other(self) -> Self {
        match self {
            Self::Old => Self::New,
            Self::New => Self::Old,
        }
    }

    pub(super) const fn label(self) -> &'static str {
        match self {
            Self::Old => "the old store",
            Self::New => "the new store",
        }
    }

    /// Selects this side's value from a pair in the order of [`BOTH`](Self::BOTH).
    pub(super) fn of<T>(self, [old, new]: [T; 2]) -> T {
        match self {
            Self::Old => old,
            Self::New => new,
        }
    }

    /// Names this store in an error.
    pub(crate) fn context<T>(self, result: Result<T>) -> Result<T> {
        result.map_err(|error| error.context(self.label()))
    }
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.label())
    }
}

/// The origin of a migration's fencing tokens: the token of one store, plus an offset.
///
/// A client that uses that store alone, with this `fence_offset`, issues the same tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct TokenSource {
    /// The store whose tokens are issued.
    pub store: Side,
    /// The number that is added to them.
    pub offset: FenceOffset,
}

impl TokenSource {
    /// The cut-over record, which is stored as a watermark. **This format must not change.**
    ///
    /// Every cut-over and rollback raises the offset, so the latest record is the highest.
    pub(super) fn record(self) -> u64 {
        self.offset.get() * 2 + self.store.of([0, 1])
    }

    /// Interprets `record` for a migration whose old URL has the offset `initial`. A record that
    /// does not exceed it belongs to an earlier migration.
    pub(super) fn from_record(record: u64, initial: FenceOffset) -> Result<Self> {
        let offset = FenceOffset::new(record / 2).map_err(|e| e.context("the cut-over record"))?;
        if offset <= initial {
            return Ok(Self { store: Side::Old, offset: initial });
        }
        Ok(Self { store: if record.is_multiple_of(2) { Side::Old } else { Side::New }, offset })
    }

    /// Returns a source whose tokens all exceed `latest`, the fencing token that was just issued.
    /// Uses the `configured` offset if that is high enough.
    pub(super) fn above(latest: u64, store: Side, configured: FenceOffset) -> Result<Self> {
        if configured.get() >= latest.saturating_add(MARGIN / 2) {
            return Ok(Self { store, offset: configured });
        }
        let offset = latest.saturating_add(MARGIN).checked_next_multiple_of(ROUNDING);
        let offset = offset.and_then(|offset| FenceOffset::new(offset).ok()).ok_or_else(|| {
            Error::configuration(format!(
                "the latest fencing token is {latest}, so tokens above it may not fit in a signed \
                 64-bit integer"
            ))
        })?;
        Ok(Self { store, offset })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(store: Side, offset: u64) -> TokenSource {
        TokenSource { store, offset: FenceOffset::new(offset).unwrap() }
    }

    #[test]
    fn the_record_format_is_stable() {
        for (source, record) in [(source(Side::New, 100), 201), (source(Side::Old, 300), 600)] {
            assert_eq!(source.record(), record);
            assert_eq!(TokenSource::from_record(record, FenceOffset::ZERO).unwrap(), source);
        }
        assert!(i64::try_from(source(Side::New, FenceOffset::MAX.get()).record()).is_ok());
        assert!(TokenSource::from_record(u64::MAX, FenceOffset::ZERO).is_err());
    }

    #[test]
    fn the_record_of_an_earlier_migration_is_ignored() {
        let earlier = source(Side::New, 100);
        let next = TokenSource::from_record(earlier.record(), earlier.offset).unwrap();
        assert_eq!(next, source(Side::Old, 100));
    }

    #[test]
    fn a_new_offset_leaves_a_margin() {
        let above = |latest, configured| {
            TokenSource::above(latest, Side::New, source(Side::New, configured).offset)
        };
        assert_eq!(above(14, 0).unwrap().offset.get(), MARGIN + ROUNDING);
        assert_eq!(above(14, 15).unwrap().offset.get(), MARGIN + ROUNDING);
        assert_eq!(above(14, MARGIN).unwrap().offset.get(), MARGIN);
        assert!(above(FenceOffset::MAX.get(), 0).is_err());
        assert!(above(u64::MAX, 0).is_err());
    }
}
