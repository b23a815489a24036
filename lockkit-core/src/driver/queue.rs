//! Connects each claim to the [queue](crate::machine::queue) of its key.
//!
//! Mutexes are locked in this order: the claim's, the map's, the queue's.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use super::LiveClaim;
use super::claim::State;
use crate::machine::Status;
use crate::machine::queue::{KeyQueue, Member};
use crate::types::{BootInstant, Key};
use crate::util::Mutex;

/// How many keys without a claim keep their time slice. Losing one only postpones the next pause.
const IDLE_KEYS: usize = 256;

type SharedQueue = Arc<Mutex<KeyQueue<Weak<LiveClaim>>>>;

/// The queues of the keys that one client is using, or has just used.
#[derive(Debug, Default)]
pub(crate) struct Queues {
    by_key: Mutex<HashMap<Key, SharedQueue>>,
    /// How many more claims must end before the idle keys are removed.
    until_eviction: AtomicUsize,
}

/// A claim's part in the queue of its key, from its first poll until its release has ended.
#[derive(Debug)]
pub(super) struct QueueEntry {
    pub(super) queue: SharedQueue,
    pub(super) member: Member,
}

impl Queues {
    /// The number of waiters for all keys.
    pub(crate) fn waiting(&self) -> usize {
        self.by_key.lock().values().map(|queue| queue.lock().waiting()).sum()
    }

    pub(crate) fn has_waiters(&self, key: &Key) -> bool {
        self.by_key.lock().get(key).is_some_and(|queue| queue.lock().has_waiters())
    }

    pub(crate) fn is_held(&self, key: &Key) -> bool {
        self.by_key.lock().get(key).is_some_and(|queue| queue.lock().holders().next().is_some())
    }

    pub(crate) fn is_being_released(&self, key: &Key) -> bool {
        self.by_key.lock().get(key).is_some_and(|queue| queue.lock().is_being_released())
    }

    pub(crate) fn has_holders(&self) -> bool {
        self.by_key.lock().values().any(|queue| queue.lock().holders().next().is_some())
    }

    /// The holders of all keys.
    pub(super) fn holders(&self) -> Vec<Arc<LiveClaim>> {
        let mut holders = Vec::new();
        for queue in self.by_key.lock().values() {
            holders.extend(queue.lock().holders().filter_map(Weak::upgrade));
        }
        holders
    }

    /// Notifies the holders of `key` that their leases have expired.
    #[cfg(feature = "testing")]
    pub(crate) fn expire(&self, key: &Key) {
        let Some(queue) = self.by_key.lock().get(key).cloned() else { return };
        let holders: Vec<_> = queue.lock().holders().cloned().collect();
        for live in holders.iter().filter_map(Weak::upgrade) {
            live.handle(crate::machine::Input::Expire);
        }
    }

    /// The interval grows with the number of keys, so that the cost per claim is constant.
    fn evict_if_due(&self, now: BootInstant) {
        if self.until_eviction.fetch_sub(1, Ordering::Relaxed) != 0 {
            return;
        }

        let mut by_key = self.by_key.lock();
        let mut idle = 0;
        by_key.retain(|_, queue| {
            if Arc::strong_count(queue) > 1 {
                return true;
            }
            let is_kept = idle < IDLE_KEYS && queue.lock().is_worth_keeping(now);
            idle += usize::from(is_kept);
            is_kept
        });
        let interval = IDLE_KEYS.max(by_key.len() / 2);
        by_key.shrink_to(interval * 4);
        self.until_eviction.store(interval, Ordering::Relaxed);
    }
}

impl LiveClaim {
    /// Starts the acquire.
    pub(super) fn start_in_queue(self: &Arc<Self>, state: &mut State, now: BootInstant) {
        let key = self.claim.key.clone();
        let queue = Arc::clone(self.client.queues.by_key.lock().entry(key).or_default());
        let member = queue.lock().start(now, &mut state.machine);
        state.queue_entry = Some(QueueEntry { queue, member });
        self.sync_queue(state, now);
    }

    /// A waiter leaves the queue before its caller sees the result. Otherwise the caller's next
    /// acquire could find the key busy because of it.
    pub(super) fn sync_queue(self: &Arc<Self>, state: &mut State, now: BootInstant) {
        if state.machine.status() == Status::Granted {
            self.pass_to_recipient(state, now);
        }
        let Some(QueueEntry { queue, member }) = &mut state.queue_entry else { return };
        if member.is_in_sync(&state.machine) {
            return;
        }

        let mut queue = queue.lock();
        if let Some(at) = self.client.disrupted_at() {
            queue.on_disruption(at);
        }
        queue.sync(now, member, &mut state.machine, || Arc::downgrade(self));
        queue.take_woken(&mut state.woken);
        drop(queue);

        let status = state.machine.status();
        if status != Status::Waiting {
            state.notifications = None;
        }
        if matches!(status, Status::Sweeping | Status::Finished) {
            self.client.queues.evict_if_due(now);
            state.queue_entry = None;
        }
    }

    /// Passes on a notification from the store. The claim must be updated afterwards.
    pub(super) fn notify_queue(&self, direct: bool) {
        if let Some(QueueEntry { queue, member }) = &self.state.lock().queue_entry {
            queue.lock().notify(self.now(), member, direct);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::IDLE_KEYS;
    use crate::{DistributedLock as _, LockExt as _};

    #[tokio::test]
    async fn idle_keys_are_forgotten() {
        let lock = crate::Memory::new();
        let guards = lock.all((0..5_000).map(|n| n.to_string())).await.unwrap();
        guards.release().await.unwrap();
        assert!(lock.core().client().queues.by_key.lock().len() <= IDLE_KEYS * 2);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_waiter_has_left_the_queue_when_its_acquire_returns() {
        let lock = crate::Memory::new();
        for _ in 0..2_000 {
            let guard = lock.acquire("k").await.unwrap();
            let waiter = tokio::spawn(lock.acquire("k"));
            while lock.core().waiting() == 0 {
                tokio::task::yield_now().await;
            }
            guard.release().await.unwrap();
            let next = waiter.await.unwrap().unwrap();
            assert_eq!(lock.core().waiting(), 0);
            next.release().await.unwrap();
        }
    }
}
