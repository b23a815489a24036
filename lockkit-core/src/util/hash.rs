//! Hash functions.

use std::hash::BuildHasher;

/// A map that every lock cycle uses. Its hash function is much cheaper than the default one and less
/// resistant to chosen keys, so its size must be bounded.
pub(crate) type BoundedMap<K, V> = std::collections::HashMap<K, V, foldhash::fast::RandomState>;

/// Returns the 64-bit FNV-1a hash of `text`. **Frozen**, because its results are stored.
pub fn fnv1a(text: &str) -> u64 {
    let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    text.bytes().fold(0xcbf2_9ce4_8422_2325, step)
}

/// A faster hash than [`fnv1a`]. It may change between versions, so it must not be stored.
pub(crate) fn fast_hash(text: &str) -> u64 {
    foldhash::fast::FixedState::default().hash_one(text)
}
