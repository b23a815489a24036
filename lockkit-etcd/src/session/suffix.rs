//! Reusable suffixes for the keys of a client's claims, of the form `{series}-{number}`.
//!
//! etcd keeps deleted keys in its index until compaction, and range requests scan them. A unique
//! key per claim would slow down every later claim, so a client uses only as many suffixes for a
//! lock as it has concurrent claims on it.
//!
//! A suffix must not be reused if a delayed request could still affect its key. Instead of tracking
//! such suffixes indefinitely, the pool switches to a new random series.

use std::collections::HashMap;
use std::sync::Arc;

use lockkit_core::Token;
use lockkit_core::support::Mutex;

#[derive(Debug)]
pub(crate) struct KeySuffixPool(Mutex<State>);

#[derive(Debug)]
struct State {
    series: Arc<str>,
    /// The locks that have a suffix in use, keyed by base (the common prefix of a lock's keys).
    locks: HashMap<Arc<[u8]>, Numbers>,
}

/// Allocates the suffix numbers of one lock.
#[derive(Debug, Default)]
struct Numbers {
    free: Vec<u32>,
    /// The lowest number that has not been allocated yet.
    next: u32,
}

/// The suffix of one claim. If dropped without [`recycle`](Self::recycle), it is never reused.
#[derive(Debug)]
pub(crate) struct KeySuffix {
    pool: Arc<KeySuffixPool>,
    base: Arc<[u8]>,
    series: Arc<str>,
    number: u32,
    reusable: bool,
}

impl KeySuffixPool {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::new(State { series: new_series(), locks: HashMap::new() })))
    }

    /// Allocates a suffix for a claim on the lock with this base.
    pub(crate) fn take(self: &Arc<Self>, base: &Arc<[u8]>) -> KeySuffix {
        let mut state = self.0.lock();
        let series = Arc::clone(&state.series);
        let numbers = state.locks.entry(Arc::clone(base)).or_default();
        let number = numbers.free.pop().unwrap_or_else(|| {
            numbers.next += 1;
            numbers.next - 1
        });
        drop(state);
        KeySuffix {
            pool: Arc::clone(self),
            base: Arc::clone(base),
            series,
            number,
            reusable: false,
        }
    }
}

impl KeySuffix {
    pub(crate) fn name(&self) -> String {
        format!("{}-{:x}", self.series, self.number)
    }

    /// Returns the suffix to the pool. Its key must not exist, and the outcome of every request for
    /// that key must be known.
    pub(crate) fn recycle(mut self) {
        self.reusable = true;
    }
}

impl Drop for KeySuffix {
    fn drop(&mut self) {
        let mut state = self.pool.0.lock();
        if state.series != self.series {
            return;
        }
        if !self.reusable {
            *state = State { series: new_series(), locks: HashMap::new() };
            return;
        }
        let Some(numbers) = state.locks.get_mut(&self.base) else { return };
        numbers.free.push(self.number);
        if numbers.free.len() == usize::try_from(numbers.next).unwrap_or(usize::MAX) {
            state.locks.remove(&self.base);
        }
    }
}

/// Half of a random token, which is unique across clients and time.
fn new_series() -> Arc<str> {
    let token = Token::new().to_string();
    token.get(..16).unwrap_or(&token).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn base(name: &str) -> Arc<[u8]> {
        name.as_bytes().into()
    }

    #[test]
    fn consecutive_claims_reuse_a_suffix() {
        let pool = KeySuffixPool::new();
        let first = pool.take(&base("a/"));
        let name = first.name();
        first.recycle();
        assert_eq!(pool.take(&base("a/")).name(), name);
    }

    #[test]
    fn concurrent_claims_have_distinct_suffixes() {
        let pool = KeySuffixPool::new();
        let taken: Vec<KeySuffix> = (0..20).map(|_| pool.take(&base("a/"))).collect();
        let mut names: Vec<String> = taken.iter().map(KeySuffix::name).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), 20);
        let last = names.last().cloned();
        taken.into_iter().for_each(KeySuffix::recycle);
        assert!(names.contains(&pool.take(&base("a/")).name()), "{last:?}");
    }

    #[test]
    fn suffix_that_was_not_recycled_is_never_reused() {
        let pool = KeySuffixPool::new();
        let tainted = pool.take(&base("a/"));
        let other = pool.take(&base("a/"));
        let mut names = vec![tainted.name(), other.name()];
        drop(tainted);
        other.recycle();
        for _ in 0..3 {
            let next = pool.take(&base("a/"));
            assert!(!names.contains(&next.name()), "{names:?}");
            names.push(next.name());
            drop(next);
        }
    }

    #[test]
    fn pool_forgets_unused_locks() {
        let pool = KeySuffixPool::new();
        let taken: Vec<KeySuffix> =
            (0..50).map(|n| pool.take(&base(&format!("{}/", n % 10)))).collect();
        assert_eq!(pool.0.lock().locks.len(), 10);
        taken.into_iter().for_each(KeySuffix::recycle);
        assert!(pool.0.lock().locks.is_empty());
    }
}
