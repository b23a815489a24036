//! Information about the holder of a key.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use super::{Mode, Token};
use crate::util::redact;

/// The holder of a key, as reported by the store.
///
/// Use it for diagnostics and forced release. It may be stale, so never base a locking decision on
/// it.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Holder {
    /// How the key is held.
    pub mode: Mode,
    /// The fencing token of the oldest holder.
    pub fence: Option<u64>,
    /// The claim token of the oldest holder.
    pub token: Option<Token>,
    /// The label of the oldest holder, if it has one.
    pub label: Option<String>,
    /// How long the oldest holder has held the lock.
    pub held_for: Option<Duration>,
    /// The age of the claim, including any time spent waiting. Used if `held_for` is unknown.
    pub claimed_ago: Option<Duration>,
    /// The time until all holders' leases expire, unless they are renewed.
    pub expires_in: Option<Duration>,
    /// The number of holders. Shared locks and semaphores can have more than one.
    pub holders: usize,
    /// The number of waiters, if the store has a queue.
    pub waiting: Option<usize>,
}

impl fmt::Debug for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Holder")
            .field("mode", &self.mode)
            .field("fence", &self.fence)
            .field("token", &self.token)
            .field("label", &self.label.as_deref().map(redact))
            .field("held_for", &self.held_for)
            .field("claimed_ago", &self.claimed_ago)
            .field("expires_in", &self.expires_in)
            .field("holders", &self.holders)
            .field("waiting", &self.waiting)
            .finish()
    }
}

impl Holder {
    /// Describes a single holder, with all optional fields unset.
    pub fn new(mode: Mode) -> Self {
        Self {
            mode,
            fence: None,
            token: None,
            label: None,
            held_for: None,
            claimed_ago: None,
            expires_in: None,
            holders: 1,
            waiting: None,
        }
    }

    /// Sets `claimed_ago` from a Unix timestamp in milliseconds. The timestamp may come from
    /// another machine's clock; if it is in the future, `claimed_ago` becomes `None`.
    pub fn claimed_at(&mut self, millis: u64) {
        let made = UNIX_EPOCH.checked_add(Duration::from_millis(millis));
        self.claimed_ago = made.and_then(|made| made.elapsed().ok());
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "held by ")?;
        match &self.label {
            Some(label) => write!(f, "`{}`", redact(label).escape_debug())?,
            None => write!(f, "a claim without a label")?,
        }
        if self.holders > 1 {
            write!(f, " and {} more", self.holders - 1)?;
        }
        if let Some(fence) = self.fence {
            write!(f, " (fencing token {fence})")?;
        }
        if let Some(held) = self.held_for {
            write!(f, " for {}", humantime::format_duration(whole_millis(held)))?;
        } else if let Some(ago) = self.claimed_ago {
            write!(f, ", claimed {} ago", humantime::format_duration(whole_millis(ago)))?;
        }
        if let Some(left) = self.expires_in {
            write!(
                f,
                ", free in {} at the latest",
                humantime::format_duration(whole_millis(left))
            )?;
            write!(f, " unless renewed")?;
        }
        Ok(())
    }
}

fn whole_millis(d: Duration) -> Duration {
    Duration::from_millis(u64::try_from(d.as_millis()).unwrap_or(u64::MAX))
}

/// The holder selector of a [forced release](crate::DistributedLock::force_release).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Which {
    /// Any holder. If there are several, all are released.
    Whoever,
    /// The holder with this fencing token. This cannot release a later holder by accident.
    Fence(u64),
    /// The holder with this claim token.
    Token(Token),
}
