//! Deletes the lock nodes that this client created and no longer uses.
//!
//! ZooKeeper deletes at most 10,000 empty containers a minute by default, fewer than one client can
//! create with single-use keys. Deleting a lock node on each release would slow hot keys, so the
//! client caches a bounded number and deletes those that it evicts.
//!
//! To other clients this looks like the server's own clean-up: the delete fails while the lock has
//! claims, and otherwise triggers the watch that guards the uncontended fast path.
//!
//! The ancestors of a lock node are containers too, but only the server deletes them.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use lockkit_core::support::Mutex;
use zookeeper_client::Client;

use crate::session::Session;

/// How many lock nodes are kept for newly used keys.
const RECENT: usize = 512;

/// How many evicted keys are remembered. If such a key is used again, its recreated lock node is
/// kept, so that a working set larger than [`RECENT`] is not deleted and recreated continually.
const RECURRING: usize = 10_000;

/// The lock nodes that one client has created.
#[derive(Debug, Default)]
pub(crate) struct Containers(Mutex<Cache>);

impl Containers {
    /// Records that a claim has left `lock`, and deletes evicted nodes in the background. `created`
    /// is the `czxid` of the lock node if that claim created it.
    pub(crate) fn record_use(&self, session: &Session, lock: &str, created: Option<i64>) {
        let evicted = self.0.lock().record(lock, created);
        for (path, created) in evicted {
            session.spawn(delete(session.zk.clone(), path, created));
        }
    }
}

/// Deletes the lock node if it is empty and its `czxid` is `created`. If that fails, the server's
/// container clean-up deletes the node later.
async fn delete(zk: Client, path: Arc<str>, created: i64) {
    // A newer node at this path may be a persistent one, with its own data or ACL.
    if let Ok(Some(stat)) = zk.check_stat(&path).await
        && stat.czxid == created
        && stat.num_children == 0
    {
        let _ = zk.delete(&path, None).await;
    }
}

#[derive(Debug, Default)]
struct Cache {
    recent: SecondChance<RECENT>,
    recurring: SecondChance<RECURRING>,
}

impl Cache {
    /// Returns the path and `czxid` of each node to delete.
    fn record(&mut self, lock: &str, created: Option<i64>) -> Vec<(Arc<str>, i64)> {
        let known = self.recent.touch(lock, created) || self.recurring.touch(lock, created);
        if known || created.is_none() {
            return Vec::new();
        }
        let first = self.recent.insert(lock.into(), created);
        let second =
            first.as_ref().and_then(|(path, _)| self.recurring.insert(Arc::clone(path), None));
        let evicted = first.into_iter().chain(second);
        evicted.filter_map(|(path, created)| Some((path, created?))).collect()
    }
}

/// A FIFO cache that requeues an entry instead of evicting it if it was used since it was queued.
#[derive(Debug, Default)]
struct SecondChance<const CAPACITY: usize> {
    queue: VecDeque<Arc<str>>,
    entries: HashMap<Arc<str>, Entry>,
}

#[derive(Debug)]
struct Entry {
    /// The `czxid` of the node, unless this client has deleted it.
    created: Option<i64>,
    used: bool,
}

impl<const CAPACITY: usize> SecondChance<CAPACITY> {
    /// Marks `path` as used, and returns whether it is present.
    fn touch(&mut self, path: &str, created: Option<i64>) -> bool {
        let Some(entry) = self.entries.get_mut(path) else { return false };
        *entry = Entry { created: entry.created.max(created), used: true };
        true
    }

    /// Adds an absent path, and returns the entry that it displaces.
    fn insert(&mut self, path: Arc<str>, created: Option<i64>) -> Option<(Arc<str>, Option<i64>)> {
        let evicted = if self.queue.len() < CAPACITY { None } else { self.evict() };
        self.queue.push_back(Arc::clone(&path));
        self.entries.insert(path, Entry { created, used: false });
        evicted
    }

    fn evict(&mut self) -> Option<(Arc<str>, Option<i64>)> {
        loop {
            let path = self.queue.pop_front()?;
            if !std::mem::take(&mut self.entries.get_mut(&path)?.used) {
                return self.entries.remove(&path).map(|entry| (path, entry.created));
            }
            self.queue.push_back(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[derive(Default)]
    struct Model {
        cache: Cache,
        nodes: HashSet<String>,
    }

    impl Model {
        /// Returns whether the lock node had to be created.
        fn cycle(&mut self, lock: &str) -> bool {
            let created = self.nodes.insert(lock.to_owned());
            for (path, _) in self.cache.record(lock, created.then_some(1)) {
                assert!(self.nodes.remove(&*path));
            }
            created
        }
    }

    #[test]
    fn single_use_keys_do_not_evict_a_hot_key() {
        let mut model = Model::default();
        for n in 0..2 * RECURRING {
            assert_eq!(model.cycle("hot"), n == 0);
            model.cycle(&n.to_string());
        }
        assert_eq!(model.nodes.len(), RECENT);
    }

    #[test]
    fn a_large_working_set_is_kept_until_it_is_unused() {
        let mut model = Model::default();
        let mut round = || (0..RECURRING).filter(|n| model.cycle(&n.to_string())).count();
        assert_eq!([round(), round(), round()], [RECURRING, RECURRING - RECENT, 0]);
        for n in 0..3 * RECURRING {
            model.cycle(&format!("order-{n}"));
        }
        assert_eq!(model.nodes.len(), RECENT);
    }
}
