//! The ways in which a held lock can be lost.

use std::fmt;
use std::sync::Arc;

use super::{Error, Key, debug_as_message};

/// If a resource has seen a fencing token that is over this many times a holder's, it probably came from
/// another store: some stores count their tokens from 1, and others take them from a clock.
const CHANGED_STORE_RATIO: u64 = 1000;

/// The loss of a held lock. A loss is permanent: the guard never becomes valid again.
#[derive(Clone)]
#[non_exhaustive]
pub struct Lost {
    /// The key that was held.
    pub key: Key,
    /// The cause of the loss.
    pub reason: LossReason,
    /// Whether `resume` has failed, so that the caller never held the lock.
    is_stale_ticket: bool,
}

impl Lost {
    pub(crate) fn new(key: Key, reason: LossReason) -> Self {
        Self { key, reason, is_stale_ticket: false }
    }

    pub(crate) fn stale_ticket(key: Key) -> Self {
        Self { key, reason: LossReason::Gone, is_stale_ticket: true }
    }
}

impl fmt::Display for Lost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = self.key.redacted();
        if self.is_stale_ticket {
            let cause = "its ticket has expired or was already used, or the lock was removed";
            return write!(f, "`{key}` was lost: the store no longer has it ({cause})");
        }
        write!(f, "`{key}` was lost: {}", self.reason)
    }
}

impl fmt::Debug for Lost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        debug_as_message(self, f)
    }
}

impl std::error::Error for Lost {}

/// The reason why a held lock was lost.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum LossReason {
    /// The deadline passed without an acknowledged renewal, because the store was unreachable, the
    /// process or machine was paused, or renewal was disabled.
    Expired {
        /// The last renewal error, if there was one.
        last_error: Option<Arc<Error>>,
    },
    /// The claim disappeared before its deadline: it was deleted or forcibly released, or the
    /// server lost its data. Also the result of resuming a ticket that is used or expired.
    Gone,
    /// The claim's session, shared lease or connection ended.
    SessionEnded {
        /// The backend's description of the cause.
        detail: Arc<str>,
    },
    /// The lock reached its `max_hold` limit.
    MaxHold,
    /// A [fencing check](crate::fencing) found that the protected resource has seen a newer token.
    Overtaken {
        /// This claim's fencing token.
        fence: u64,
        /// The newer fencing token.
        by: u64,
    },
    /// The guard had already been released when [`Guard::run`](crate::Guard::run) was called. Only
    /// `run` reports this reason.
    Released,
}

impl LossReason {
    /// All values of [`reason`](Self::reason) except `released`, which is not an actual loss.
    pub const REASONS: [&'static str; 5] =
        ["expired", "gone", "session_ended", "max_hold", "overtaken"];

    /// Returns a lowercase identifier of the variant, for metric labels.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Expired { .. } => "expired",
            Self::Gone => "gone",
            Self::SessionEnded { .. } => "session_ended",
            Self::MaxHold => "max_hold",
            Self::Overtaken { .. } => "overtaken",
            Self::Released => "released",
        }
    }
}

impl fmt::Display for LossReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Expired { last_error: None } => {
                f.write_str("the lease expired without a renewal (was the process paused?)")
            }
            Self::Expired { last_error: Some(e) } => {
                write!(f, "the lease expired; the last renewal failed with: {e}")
            }
            Self::Gone => f.write_str(
                "the store no longer has it (it was released by force or deleted, or the store lost data)",
            ),
            Self::SessionEnded { detail } => write!(f, "its session ended: {detail}"),
            Self::MaxHold => f.write_str("the `max_hold` limit was reached"),
            Self::Overtaken { fence, by } if *by > fence.saturating_mul(CHANGED_STORE_RATIO) => {
                write!(
                    f,
                    "fencing token {fence} is stale; the resource has seen the far higher token {by}, so \
                     the lock's store has probably changed; set `fence_offset` in its URL to the highest \
                     token that any resource has seen"
                )
            }
            Self::Overtaken { fence, by } => {
                write!(
                    f,
                    "fencing token {fence} is stale; a later holder has written with token {by}"
                )
            }
            Self::Released => f.write_str("this guard was already released"),
        }
    }
}
