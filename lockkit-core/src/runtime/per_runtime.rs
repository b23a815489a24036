//! A cache with one value per tokio runtime.

use std::time::Duration;

use tokio::runtime::{Handle, Id};
use tokio::time::timeout;

use crate::util::Mutex;

/// Stores one `T`, typically a connection, for each tokio runtime that uses a client. A response
/// that arrives on the caller's own runtime needs no thread switch.
///
/// Tokio does not signal runtime shutdown, so only the 128 most recently used values are kept.
#[derive(Debug)]
pub struct PerRuntime<T>(Mutex<Vec<(Id, T)>>);

const MAX_RUNTIMES: usize = 128;

impl<T: Clone> PerRuntime<T> {
    /// Returns the value for `runtime`, creating it with `make` on first use.
    pub fn of(&self, runtime: &Handle, make: impl FnOnce() -> T) -> T {
        let id = runtime.id();
        let mut all = self.0.lock();
        if let Some(at) = all.iter().rposition(|(known, _)| *known == id) {
            // Move the most recently used entry to the end.
            all[at..].rotate_left(1);
            return all[all.len() - 1].1.clone();
        }
        if all.len() == MAX_RUNTIMES {
            all.remove(0);
        }
        let new = make();
        all.push((id, new.clone()));
        new
    }

    /// Returns clones of all cached values.
    pub fn all(&self) -> Vec<T> {
        self.0.lock().iter().map(|(_, each)| each.clone()).collect()
    }
}

impl<T> Default for PerRuntime<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

/// Returns whether `runtime` runs a new task within `limit`. If not, it is stalled or shut down and
/// cannot drive its connections.
///
/// # Cancel safety
/// Cancel-safe.
pub(super) async fn runs_tasks(runtime: &Handle, limit: Duration) -> bool {
    matches!(timeout(limit, runtime.spawn(async {})).await, Ok(Ok(())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caches_per_runtime_and_evicts_the_least_recently_used() {
        let runtime = || tokio::runtime::Builder::new_current_thread().build().unwrap();
        let numbers = PerRuntime::default();
        let first = runtime();
        assert_eq!(numbers.of(first.handle(), || 0), 0);
        assert_eq!(numbers.of(first.handle(), || 1), 0, "the cached value was not reused");
        let others: Vec<_> = (1..=MAX_RUNTIMES).map(|n| (n, runtime())).collect();
        for (n, other) in &others[1..] {
            assert_eq!(numbers.of(other.handle(), || *n), *n);
        }
        assert_eq!(numbers.of(first.handle(), || 1), 0, "evicted before the cache was full");
        for (n, other) in &others {
            assert_eq!(numbers.of(other.handle(), || *n), *n);
        }
        assert_eq!(numbers.all(), (1..=MAX_RUNTIMES).collect::<Vec<_>>());
    }
    #[tokio::test]
    async fn detects_stalled_and_shut_down_runtimes() {
        assert!(runs_tasks(&Handle::current(), Duration::from_secs(10)).await);
        let idle = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let handle = idle.handle().clone();
        assert!(!runs_tasks(&handle, Duration::from_millis(10)).await);
        idle.shutdown_background();
        assert!(!runs_tasks(&handle, Duration::from_secs(10)).await);
    }
}
