//! Checks mutual exclusion and fencing token order.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// A mutual-exclusion checker for one key.
///
/// Each holder calls [`enter`](Self::enter) after acquiring and [`leave`](Self::leave) before
/// releasing.
#[derive(Debug, Default)]
pub struct ExclusionChecker {
    held: AtomicBool,
    fence: AtomicU64,
    overlaps: AtomicU64,
    disorders: AtomicU64,
}

/// The safety violations counted by a [`ExclusionChecker`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Violations {
    /// The number of grants made while another holder had the key.
    pub overlaps: u64,
    /// The number of fencing tokens that were not greater than all earlier ones.
    pub disorders: u64,
}

impl ExclusionChecker {
    /// Records a grant, with its fencing token if the backend provides one.
    pub fn enter(&self, fence: Option<u64>) {
        if self.held.swap(true, Ordering::AcqRel) {
            self.overlaps.fetch_add(1, Ordering::Relaxed);
        }
        if let Some(fence) = fence
            && self.fence.fetch_max(fence, Ordering::AcqRel) >= fence
        {
            self.disorders.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Records that the holder is about to release.
    pub fn leave(&self) {
        self.held.store(false, Ordering::Release);
    }

    /// Returns the violation counts and resets them.
    pub fn faults(&self) -> Violations {
        Violations {
            overlaps: self.overlaps.swap(0, Ordering::Relaxed),
            disorders: self.disorders.swap(0, Ordering::Relaxed),
        }
    }
}

/// The mutual-exclusion checkers of a workload, one per key.
///
/// Reuse them for all rounds on one store to detect fencing tokens that decrease between rounds.
#[derive(Debug, Default)]
pub struct ExclusionCheckers(Vec<Arc<ExclusionChecker>>);

impl ExclusionCheckers {
    /// Returns the checker for the key with index `key`, creating it if necessary.
    pub fn for_key(&mut self, key: usize) -> Arc<ExclusionChecker> {
        if self.0.len() <= key {
            self.0.resize_with(key + 1, Arc::default);
        }
        Arc::clone(&self.0[key])
    }

    /// Returns the violation counts summed over all keys, and resets them.
    pub fn faults(&self) -> Violations {
        let mut all = Violations::default();
        self.0.iter().for_each(|witness| all += witness.faults());
        all
    }
}

impl std::ops::AddAssign for Violations {
    fn add_assign(&mut self, other: Self) {
        self.overlaps += other.overlaps;
        self.disorders += other.disorders;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_overlaps_and_stale_fencing_tokens() {
        let witness = ExclusionChecker::default();
        for fence in [Some(3), Some(4), None] {
            witness.enter(fence);
            witness.leave();
        }
        assert_eq!(witness.faults(), Violations::default());
        witness.enter(Some(4));
        assert_eq!(witness.faults(), Violations { overlaps: 0, disorders: 1 });
        witness.enter(Some(5));
        assert_eq!(witness.faults(), Violations { overlaps: 1, disorders: 0 });
    }
}
