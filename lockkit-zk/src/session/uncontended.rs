//! The uncontended fast path, which acquires a lock without listing its queue.
//!
//! The server numbers a lock node's children consecutively. If this session's previous node was the
//! only one and is deleted, and its new node has the next sequence number, no other node exists.
//!
//! The sequence restarts when the lock node is recreated, so that node is watched. The server
//! delivers a watch event before the response to any later request. It sends no event to a client
//! that has lost read permission, or on an administrator's `restore`, which requires stopping all
//! clients.
//!
//! Although the listing would be pipelined, skipping it saves a round trip, because the driver
//! leaves Nagle's algorithm on.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;

use futures_util::FutureExt as _;
use lockkit_core::support::Mutex;
use zookeeper_client::StateWatcher;

use super::Session;

/// The locks that a session recently held without contention, by path.
#[derive(Default)]
pub(crate) struct UncontendedCache(Mutex<HashMap<String, Entry>>);

// Together, these limits keep the watched paths below 32 KiB. See `MAX_WATCHED_BYTES`.
const MAX_LOCKS: usize = 250;
const MAX_PATH_LEN: usize = 128;

struct Entry {
    last: ReleasedNode,
    watch: Watch,
}

/// A deleted node that was the only one in the queue when its lock was granted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReleasedNode {
    pub(crate) sequence: i32,
    pub(crate) czxid: i64,
}

enum Watch {
    /// The lock has not been used twice in a row.
    None,
    Requested,
    /// `pzxid` is the id of the last change to the lock's children before the watch was set.
    Set {
        pzxid: i64,
        detector: ChangeDetector,
    },
}

impl UncontendedCache {
    /// Whether the next claim on `lock` should try the fast path.
    pub(crate) fn is_candidate(&self, lock: &str) -> bool {
        self.0.lock().get(lock).is_some_and(Entry::is_covered_by_watch)
    }

    /// Whether the node just created with `sequence` is provably the only claim on `lock`. If it is
    /// not, the lock is evicted from the cache.
    pub(crate) fn confirm_only_node(&self, lock: &str, sequence: i32) -> bool {
        let mut locks = self.0.lock();
        let Some(entry) = locks.get_mut(lock) else { return false };
        let is_next = entry.is_covered_by_watch() && entry.last.directly_precedes(sequence);
        let proven = is_next && entry.watch.is_unchanged();
        if !proven {
            locks.remove(lock);
        }
        proven
    }

    /// Records an uncontended release, and returns whether the caller should [`watch`] the lock.
    pub(crate) fn record_release(&self, lock: &str, last: ReleasedNode) -> bool {
        let mut locks = self.0.lock();
        if let Some(entry) = locks.get_mut(lock) {
            let consecutive = entry.last.directly_precedes(last.sequence);
            entry.last = last;
            let needs_watch = consecutive && matches!(entry.watch, Watch::None);
            if needs_watch {
                entry.watch = Watch::Requested;
            }
            return needs_watch;
        }
        if lock.len() > MAX_PATH_LEN {
            return false;
        }
        if locks.len() >= MAX_LOCKS
            && let Some(other) = locks.keys().next().cloned()
        {
            locks.remove(&other);
        }
        locks.insert(lock.to_owned(), Entry { last, watch: Watch::None });
        false
    }
}

impl Entry {
    /// Whether the last node was created after the watch was set. An older node may belong to a
    /// previous lock node, or predate a restart, after which ZooKeeper 3.5 can reuse a sequence
    /// number.
    fn is_covered_by_watch(&self) -> bool {
        matches!(self.watch, Watch::Set { pzxid, .. } if self.last.czxid > pzxid)
    }
}

impl Watch {
    fn is_unchanged(&mut self) -> bool {
        if let Self::Set { detector, .. } = self { detector.is_unchanged() } else { false }
    }
}

impl ReleasedNode {
    /// Whether `sequence` directly follows this node's. Always false after an overflow.
    fn directly_precedes(self, sequence: i32) -> bool {
        (1..i32::MAX).contains(&sequence) && self.sequence == sequence - 1
    }
}

/// Detects a change to the lock node, or a reconnect, since the watch was set.
struct ChangeDetector {
    states: StateWatcher,
    event: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl ChangeDetector {
    /// Call this after receiving a response, when all earlier watch events have been delivered.
    fn is_unchanged(&mut self) -> bool {
        let same_connection = self.states.changed().now_or_never().is_none();
        same_connection && (&mut self.event).now_or_never().is_none()
    }
}

/// Sets a watch on the lock node. The future does not keep the session open.
pub(crate) fn watch(session: &Arc<Session>, lock: String) -> impl Future<Output = ()> + use<> {
    let zk = session.zk.clone();
    let session = Arc::downgrade(session);
    async move {
        let mut states = zk.state_watcher();
        states.state();
        let watched = zk.check_and_watch_stat(&lock).await;
        let Some(session) = session.upgrade() else { return };
        let mut locks = session.uncontended.0.lock();
        if let Ok((Some(stat), watcher)) = watched {
            let detector =
                ChangeDetector { states, event: Box::pin(session.driver.fired(watcher)) };
            if let Some(entry) = locks.get_mut(&lock) {
                entry.watch = Watch::Set { pzxid: stat.pzxid, detector };
            }
        } else {
            locks.remove(&lock);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use conformance_tests::servers::Zookeeper;
    use lockkit_core::LockExt as _;
    use lockkit_core::url::ConnectUrl;

    use super::*;
    use crate::lock::ZkLock;

    #[test]
    fn only_consecutive_sequence_numbers_qualify() {
        let is_next =
            |last, sequence| ReleasedNode { sequence: last, czxid: 0 }.directly_precedes(sequence);
        assert!(is_next(0, 1) && is_next(i32::MAX - 2, i32::MAX - 1));
        for (last, sequence) in
            [(1, 1), (1, 3), (1, 0), (i32::MAX - 1, i32::MAX), (-1, 0), (-3, -2)]
        {
            assert!(!is_next(last, sequence), "{last}, {sequence}");
        }
    }

    #[tokio::test]
    async fn a_node_older_than_the_watch_does_not_enable_the_fast_path() {
        let server = Zookeeper::start().unwrap();
        let url = format!("zk://{}?prefix=", server.address());
        let lock = ZkLock::from_url(&ConnectUrl::parse(&url).unwrap()).unwrap();
        let session = lock.store.sessions.for_ttl(Duration::from_secs(30)).await.unwrap();
        lock.acquire("a").await.unwrap().release().await.unwrap();
        watch(&session, "/a".to_owned()).await;
        assert!(!session.uncontended.is_candidate("/a"));
        lock.acquire("a").await.unwrap().release().await.unwrap();
        assert!(session.uncontended.is_candidate("/a"));
        assert!(session.uncontended.confirm_only_node("/a", 2));
        assert!(!session.uncontended.confirm_only_node("/a", 3));
        assert!(!session.uncontended.is_candidate("/a"), "a sequence gap must evict the lock");
    }

    /// The driver can restore only a limited number of watches on reconnect.
    #[test]
    fn the_cache_is_bounded() {
        let uncontended = UncontendedCache::default();
        let last = ReleasedNode { sequence: 0, czxid: 0 };
        for n in 0..2 * MAX_LOCKS {
            uncontended.record_release(&format!("/{n}"), last);
        }
        assert_eq!(uncontended.0.lock().len(), MAX_LOCKS);
        let uncontended = UncontendedCache::default();
        uncontended.record_release(&"x".repeat(MAX_PATH_LEN + 1), last);
        assert_eq!(uncontended.0.lock().len(), 0);
    }
}
