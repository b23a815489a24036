//! Describes when and how to remove a claim from an instance.

use lockkit_core::BootInstant;

/// A release that must be sent to one instance.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cleanup {
    /// Whether `release.lua` is needed instead of `release_plain.lua`, for example to remove a
    /// shared claim or a waiting writer's intent marker.
    pub(super) full: bool,
    /// Whether to notify waiters.
    pub(super) wake: bool,
    pub(super) not_before: BootInstant,
    /// Whether the instance is known to have granted the claim.
    pub(super) granted: bool,
    /// The number of unacknowledged acquire attempts, each of which may still create the claim.
    pub(super) in_doubt_attempts: u32,
}

impl Cleanup {
    /// A release that is due when the `min_hold` of a granted claim ends.
    pub(super) fn after_min_hold(not_before: BootInstant, in_doubt_attempts: u32) -> Self {
        Self { full: true, wake: true, not_before, granted: true, in_doubt_attempts }
    }

    /// Records an acknowledged release. Returns whether a delayed acquire attempt may still create
    /// the claim.
    ///
    /// If the release removed a claim that was not known to be granted, one delayed attempt must
    /// have arrived, so the count is decremented. If two had arrived, the count stays too high,
    /// which only causes redundant releases.
    pub(super) fn record_release(&mut self, freed: bool) -> bool {
        if freed && !std::mem::take(&mut self.granted) {
            self.in_doubt_attempts = self.in_doubt_attempts.saturating_sub(1);
        }
        self.in_doubt_attempts > 0
    }
}

/// How to release a claim that is no longer wanted.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ended {
    /// Whether to notify waiters.
    pub(super) wake: bool,
    /// The earliest time for the release. It is in the future during `min_hold`.
    pub(super) not_before: BootInstant,
}
