//! A minimal key-value store, for demonstrating naive locks.

use std::collections::HashMap;
use std::time::{Duration, Instant};

/// Maps each key to its holder and an optional expiry time.
#[derive(Default)]
pub(crate) struct Store(HashMap<String, (String, Option<Instant>)>);

impl Store {
    /// Sets `key` unless it exists, like Redis's `SET NX`. Returns whether it was set.
    pub(crate) fn set_if_absent(&mut self, key: &str, holder: &str, ttl: Option<Duration>) -> bool {
        self.0.retain(|_, (_, expiry)| expiry.is_none_or(|expiry| Instant::now() < expiry));
        let free = !self.0.contains_key(key);
        if free {
            let expiry = ttl.map(|ttl| Instant::now() + ttl);
            self.0.insert(key.to_owned(), (holder.to_owned(), expiry));
        }
        free
    }

    /// Deletes `key` without checking its holder.
    pub(crate) fn delete(&mut self, key: &str) {
        self.0.remove(key);
    }
}
