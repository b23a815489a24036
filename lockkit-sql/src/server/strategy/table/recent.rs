//! A cache of keys whose rows probably exist. In MySQL, an update is cheaper than an upsert.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use lockkit_core::Key;

/// The cache is direct-mapped: a key evicts the previous key in its slot.
const SLOTS: usize = 1024;

/// Recently granted keys. Only a hint, because rows can be deleted at any time.
pub(super) struct RecentKeys {
    /// The upper half of each slot is from the key's hash. The lower half is the time of insertion,
    /// in seconds since `start`.
    slots: Box<[AtomicU64]>,
    hasher: RandomState,
    start: Instant,
    retention: Duration,
}

impl RecentKeys {
    /// Entries expire after `retention`.
    pub(super) fn new(retention: Duration) -> Self {
        let slots = (0..SLOTS).map(|_| AtomicU64::new(0)).collect();
        Self { slots, hasher: RandomState::new(), start: Instant::now(), retention }
    }

    pub(super) fn insert(&self, key: &Key) {
        let (slot, tag) = self.locate(key);
        slot.store(tag | self.now(), Ordering::Relaxed);
    }

    pub(super) fn contains(&self, key: &Key) -> bool {
        let (slot, tag) = self.locate(key);
        let entry = slot.load(Ordering::Relaxed);
        let age = self.now().wrapping_sub(entry & u64::from(u32::MAX));
        entry & !u64::from(u32::MAX) == tag && age < self.retention.as_secs()
    }

    /// The key's slot and the upper half of its hash.
    fn locate(&self, key: &Key) -> (&AtomicU64, u64) {
        let hash = self.hasher.hash_one(key.as_str());
        (&self.slots[hash as usize % SLOTS], hash & !u64::from(u32::MAX))
    }

    fn now(&self) -> u64 {
        self.start.elapsed().as_secs() & u64::from(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_expire_after_the_retention() {
        let a = Key::new("a").unwrap();
        let b = Key::new("b").unwrap();
        let recent = RecentKeys::new(Duration::from_secs(10));
        assert!(!recent.contains(&a));
        recent.insert(&a);
        assert!(recent.contains(&a) && !recent.contains(&b));
        let expired = RecentKeys::new(Duration::ZERO);
        expired.insert(&a);
        assert!(!expired.contains(&a));
    }
}
