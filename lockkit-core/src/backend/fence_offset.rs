//! A constant that a client adds to the store's fencing tokens.

use std::fmt;

use crate::types::{Error, Holder, Result, Which};

/// A constant that a client adds to the store's fencing tokens. The URL parameter `fence_offset`
/// sets it.
///
/// It keeps tokens increasing after a move to another store or a restore from a backup. All clients
/// of a lock must use the same offset. Stored claims do not include it.
///
/// The engine applies it to grants and around [`AdminOps`](crate::AdminOps). A backend that overrides
/// [`inspect`](crate::DistributedLock::inspect) or
/// [`force_release`](crate::DistributedLock::force_release) applies it there itself.
///
/// A client without an offset warns if a cut-over, a rollback or another client has recorded one in its
/// store. Two clients with different offsets cause no warning. The check is skipped if the user may not
/// access watermarks, and for clients that a backend's own constructor creates.
///
/// Each cut-over or rollback chooses an offset about 1e14 above the latest token. After several migrations
/// between stores whose tokens come from a clock, tokens can therefore exceed 2^53 (9e15), above which
/// JavaScript and Lua numbers are inexact.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct FenceOffset(u64);

impl FenceOffset {
    /// No offset.
    pub const ZERO: Self = Self(0);

    /// The largest offset. It leaves more than half of a signed 64-bit column to the store's tokens.
    pub const MAX: Self = Self(4_000_000_000_000_000_000);

    /// Creates an offset.
    ///
    /// # Errors
    /// [`Error::Configuration`] if `offset` exceeds [`MAX`](Self::MAX).
    pub fn new(offset: u64) -> Result<Self> {
        if offset > Self::MAX.0 {
            let message = format!("`fence_offset` is {offset}; at most {} is allowed", Self::MAX);
            return Err(Error::configuration(message));
        }
        Ok(Self(offset))
    }

    /// Returns the offset as a number.
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Converts the store's fencing token to the one that the application sees.
    ///
    /// # Errors
    /// [`Error::Configuration`] if the sum does not fit in a signed 64-bit integer.
    pub fn apply(self, stored: u64) -> Result<u64> {
        let fits = |sum: &u64| self == Self::ZERO || i64::try_from(*sum).is_ok();
        stored.checked_add(self.0).filter(fits).ok_or_else(|| {
            Error::configuration(format!(
                "the store's fencing token {stored} plus the offset {self} does not fit in a signed \
                 64-bit integer"
            ))
        })
    }

    /// Converts the fencing token in the store's description of a holder.
    #[must_use]
    pub fn apply_to(self, mut holder: Holder) -> Holder {
        holder.fence = holder.fence.and_then(|stored| self.apply(stored).ok());
        holder
    }

    /// Converts the application's selector to the store's. Returns `None` if it selects a fencing
    /// token that no holder can have.
    pub(crate) fn remove_from(self, which: Which) -> Option<Which> {
        match which {
            Which::Fence(fence) if self != Self::ZERO => {
                fence.checked_sub(self.0).filter(|stored| *stored > 0).map(Which::Fence)
            }
            which => Some(which),
        }
    }
}

impl fmt::Display for FenceOffset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_stay_within_a_signed_column() {
        let largest = i64::MAX.unsigned_abs();
        let stored = largest - FenceOffset::MAX.get();
        assert_eq!(FenceOffset::MAX.apply(stored).unwrap(), largest);
        assert!(FenceOffset::MAX.apply(stored + 1).is_err());
        assert!(FenceOffset::MAX.apply(u64::MAX).is_err());
        assert!(FenceOffset::new(FenceOffset::MAX.get() + 1).is_err());
    }

    #[test]
    fn a_token_up_to_the_offset_selects_no_holder() {
        let offset = FenceOffset::new(100).unwrap();
        assert_eq!(offset.remove_from(Which::Fence(101)), Some(Which::Fence(1)));
        assert_eq!(offset.remove_from(Which::Fence(100)), None);
        assert_eq!(offset.remove_from(Which::Whoever), Some(Which::Whoever));
    }
}
