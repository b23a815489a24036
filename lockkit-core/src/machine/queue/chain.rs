//! Decides when a claim may start without a response from the store.
//!
//! A *follower* is a claim that the store has placed directly behind another claim of the same client,
//! its *predecessor*. It starts as soon as the predecessor has started and has been released *cleanly*: by
//! its guard, with no loss, `min_hold`, stop margin or ticket outstanding. It does not wait for the
//! response to that release, so the round trips of such a *chain* overlap with the holds.
//!
//! **Mutual exclusion depends on this rule.** It is safe for these reasons:
//!
//! - The follower was stored before its predecessor left, so a stored claim excludes other clients at
//!   every moment.
//! - The predecessor was exclusive and has started, so every claim before it has ended.
//! - The store has issued the follower's fencing token, and its lease counts from its own request.
//!
//! A predecessor is identified by its fencing token. Its claim token would not do, because a delayed
//! attempt can store the same one again, further back.
//!
//! On a FIFO store, a follower that may not start waits until the store grants it the key, like any other
//! waiter. Elsewhere it is [withdrawn](super::waiters).

use std::time::Duration;

use crate::types::BootInstant;

/// The most claims that a client stores ahead of time.
pub(super) const MAX_CHAIN: usize = 32;

/// A link is used for the TTL divided by this value. A follower whose claim has been deleted then finds
/// out about as soon as a holder would.
const LINK_LIFE_DIVISOR: u32 = 8;

/// The store's evidence that a waiter is directly behind another claim.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Link {
    /// The fencing token of that claim.
    pub(super) predecessor: u64,
    /// The send time of the attempt that showed it.
    sent: BootInstant,
    pub(super) expires: BootInstant,
}

impl Link {
    pub(in crate::machine) fn new(predecessor: u64, sent: BootInstant, ttl: Duration) -> Self {
        Self { predecessor, sent, expires: sent + ttl / LINK_LIFE_DIVISOR }
    }
}

#[derive(Debug, Default)]
pub(super) struct Chain {
    /// The fencing token of the client's latest holder.
    latest: Option<u64>,
    /// The same, once that holder has been released cleanly.
    released: Option<u64>,
    /// When the latest holder was released, cleanly or not.
    released_at: Option<BootInstant>,
    /// Whether the latest holder has joined a chain, and followers can still expect to start behind it.
    is_open: bool,
    /// No follower is added before this time.
    suspended_until: Option<BootInstant>,
    /// When the store may last have lost or deleted claims of the client.
    ended_at: Option<BootInstant>,
}

impl Chain {
    /// Whether the follower with this `link` may start.
    pub(super) fn admits(&self, now: BootInstant, link: Link) -> bool {
        let is_current = now < link.expires && Some(link.sent) > self.ended_at;
        is_current && self.released == Some(link.predecessor)
    }

    /// Whether a new claim could follow the latest holder.
    pub(super) fn is_open(&self) -> bool {
        self.is_open
    }

    /// Whether further followers should be stored.
    pub(super) fn may_grow(&self, now: BootInstant) -> bool {
        self.is_open && Some(now) >= self.suspended_until
    }

    pub(super) fn on_grant(&mut self, fence: Option<u64>, has_joined: bool) {
        self.latest = fence;
        self.released = None;
        self.is_open = has_joined;
    }

    /// An earlier holder has been released by force, so the tokens of its followers are too low.
    pub(super) fn on_clean_release(&mut self, fence: u64) {
        if self.latest == Some(fence) {
            self.released = Some(fence);
            self.is_open = true;
        }
    }

    /// Records a release, and returns the time since the previous one.
    pub(super) fn time_release(&mut self, now: BootInstant) -> Duration {
        self.released_at.replace(now).map_or_default(|previous| now.since(previous))
    }

    pub(super) fn close(&mut self) {
        self.is_open = false;
    }

    pub(super) fn suspend(&mut self, until: BootInstant) {
        self.close();
        self.suspended_until = Some(until);
    }

    /// Makes the followers that were stored before `at` ask the store, because they may be gone.
    pub(super) fn end(&mut self, at: BootInstant) {
        self.ended_at = self.ended_at.max(Some(at));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After a forced release, the store can grant a later claim before the former holder ends.
    #[test]
    fn only_the_latest_holder_starts_its_follower() {
        let now = BootInstant::from_nanos(1);
        let behind = |fence| Link::new(fence, now, Duration::from_secs(30));
        let mut chain = Chain::default();
        chain.on_grant(Some(10), true);
        chain.on_grant(Some(30), true);
        chain.on_clean_release(10);
        assert!(!chain.admits(now, behind(10)), "a follower has started after a later claim");

        chain.on_clean_release(30);
        assert!(chain.admits(now, behind(30)));
    }
}
