//! Lock modes.

use std::fmt;
use std::num::NonZeroU32;

/// The mode in which a lock is held.
///
/// All holders and waiters of a key must use compatible modes: either exclusive and shared, or
/// permits with the same limit. A request with an incompatible mode fails with a configuration
/// error: after its timeout if only the limit differs, and otherwise immediately.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum Mode {
    /// An exclusive (write) lock with a single holder. This is the default.
    #[default]
    Exclusive,
    /// A shared (read) lock with any number of holders. It excludes `Exclusive`.
    Shared,
    /// A semaphore permit. All users of a key must specify the same limit.
    Permit {
        /// The maximum number of concurrent holders.
        limit: NonZeroU32,
    },
}

impl Mode {
    /// Returns whether the modes are compatible, meaning that they may be used on the same key at
    /// the same time. One claim may still have to wait for the other.
    pub fn is_compatible(self, other: Self) -> bool {
        match (self, other) {
            (Self::Permit { limit: a }, Self::Permit { limit: b }) => a == b,
            (Self::Permit { .. }, _) | (_, Self::Permit { .. }) => false,
            _ => true,
        }
    }

    /// Whether both modes are permits, but with different limits.
    pub(crate) fn differs_in_limit(self, other: Self) -> bool {
        matches!((self, other), (Self::Permit { limit: a }, Self::Permit { limit: b }) if a != b)
    }

    /// Returns whether an owner that holds a lock in this mode may re-enter it in mode `wanted`.
    pub fn covers(self, wanted: Self) -> bool {
        self == wanted || (self == Self::Exclusive && wanted == Self::Shared)
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exclusive => f.write_str("exclusive"),
            Self::Shared => f.write_str("shared"),
            Self::Permit { limit } => write!(f, "permit of {limit}"),
        }
    }
}
