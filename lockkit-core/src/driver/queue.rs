//! Orders the waiters of one client if the store has no queue. Only the first waiter sends attempts,
//! so a hand-over costs one attempt per client instead of one per waiter.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;

use crate::types::{Key, Mode};
use crate::util::Mutex;

/// One FIFO queue per key. The modes of its waiters are compatible, or differ only in their limit.
#[derive(Debug, Clone, Default)]
pub(crate) struct LocalQueue(Arc<Mutex<HashMap<Key, VecDeque<Arc<QueueEntry>>>>>);

/// One waiter. `turn` and `stalled` change only under the queue's mutex.
#[derive(Debug)]
pub(super) struct QueueEntry {
    queue: LocalQueue,
    key: Key,
    pub(super) mode: Mode,
    /// Whether the waiter may send attempts.
    turn: AtomicBool,
    /// Whether its requests are slow or failing, which must not block the waiters after it.
    stalled: AtomicBool,
    /// Whether this client has started to release the key since the waiter's last response.
    reservation: AtomicBool,
    pub(super) turn_granted: Notify,
    pub(super) key_released: Notify,
}

/// Removes its entry from the queue when dropped.
#[derive(Debug)]
pub(super) struct QueueGuard(Arc<QueueEntry>);

impl LocalQueue {
    pub(super) fn join(&self, key: &Key, mode: Mode) -> QueueGuard {
        let entry = Arc::new(QueueEntry {
            queue: self.clone(),
            key: key.clone(),
            mode,
            turn: AtomicBool::new(false),
            stalled: AtomicBool::new(false),
            reservation: AtomicBool::new(false),
            turn_granted: Notify::new(),
            key_released: Notify::new(),
        });
        let mut queues = self.0.lock();
        let queue = queues.entry(key.clone()).or_default();
        queue.push_back(Arc::clone(&entry));
        assign_turns(queue);
        QueueGuard(entry)
    }

    pub(super) fn first(&self, key: &Key) -> Option<Arc<QueueEntry>> {
        self.0.lock().get(key)?.front().cloned()
    }

    /// Reserves `key`, which this client is about to release, for the waiters whose turn it is.
    pub(super) fn reserve(&self, key: &Key) {
        self.for_each_with_turn(key, |entry| entry.reservation.store(true, Ordering::Relaxed));
    }

    /// Reserves `key`, which this client has released, and wakes the waiters whose turn it is.
    pub(super) fn notify(&self, key: &Key) {
        self.for_each_with_turn(key, |entry| {
            entry.reservation.store(true, Ordering::Relaxed);
            entry.key_released.notify_one();
        });
    }

    fn for_each_with_turn(&self, key: &Key, action: impl FnMut(&Arc<QueueEntry>)) {
        let queues = self.0.lock();
        queues.get(key).into_iter().flatten().take_while(|entry| entry.has_turn()).for_each(action);
    }

    /// The number of waiters for all keys.
    pub(crate) fn len(&self) -> usize {
        self.0.lock().values().map(VecDeque::len).sum()
    }
}

/// Gives a turn to every waiter up to and including the first that is not stalled, and revokes the
/// others' turns. The cost does not depend on the length of the queue.
fn assign_turns(queue: &VecDeque<Arc<QueueEntry>>) {
    let mut gets_turn = true;
    for entry in queue {
        match (entry.turn.swap(gets_turn, Ordering::AcqRel), gets_turn) {
            (false, true) => entry.turn_granted.notify_one(),
            // Clear `stalled` with the turn, or all waiters would retry together after an outage.
            (true, false) => entry.stalled.store(false, Ordering::Relaxed),
            (true, true) => {}
            (false, false) => return,
        }
        gets_turn &= entry.stalled.load(Ordering::Relaxed);
    }
}

impl QueueEntry {
    pub(super) fn has_turn(&self) -> bool {
        self.turn.load(Ordering::Acquire)
    }

    pub(super) fn has_reservation(&self) -> bool {
        self.reservation.load(Ordering::Relaxed)
    }

    /// Records how the waiter's latest attempt went, and ends its reservation.
    pub(super) fn set_stalled(&self, stalled: bool) {
        self.reservation.store(false, Ordering::Relaxed);
        if self.stalled.load(Ordering::Relaxed) == stalled {
            return;
        }
        let queues = self.queue.0.lock();
        // An attempt out of turn blocks no other waiter.
        self.stalled.store(stalled && self.has_turn(), Ordering::Relaxed);
        if let Some(queue) = queues.get(&self.key) {
            assign_turns(queue);
        }
    }
}

impl QueueGuard {
    pub(super) fn entry(&self) -> &Arc<QueueEntry> {
        &self.0
    }
}

impl Drop for QueueGuard {
    fn drop(&mut self) {
        let entry = &self.0;
        let mut queues = entry.queue.0.lock();
        let Some(queue) = queues.get_mut(&entry.key) else { return };
        if let Some(index) = queue.iter().position(|other| Arc::ptr_eq(other, entry)) {
            queue.remove(index);
        }
        assign_turns(queue);
        if queue.is_empty() {
            queues.remove(&entry.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn queue_of<const N: usize>() -> (LocalQueue, Key, [QueueGuard; N]) {
        let (queue, key) = (LocalQueue::default(), Key::new("k").unwrap());
        let guards = [(); N].map(|()| queue.join(&key, Mode::Exclusive));
        (queue, key, guards)
    }

    fn turns<const N: usize>(guards: [&QueueGuard; N]) -> [bool; N] {
        guards.map(|guard| guard.0.has_turn())
    }

    #[tokio::test]
    async fn turns_are_granted_in_order() {
        let (queue, key, [a, b, c]) = queue_of();
        assert_eq!(turns([&a, &b, &c]), [true, false, false]);
        drop(b);
        assert_eq!(turns([&c]), [false]);
        drop(a);
        assert_eq!(turns([&c]), [true]);
        tokio::time::timeout(Duration::ZERO, c.0.turn_granted.notified()).await.unwrap();
        drop(c);
        assert!(queue.first(&key).is_none() && queue.len() == 0);
    }

    #[test]
    fn a_stalled_waiter_lets_the_next_one_try() {
        let (_, _, [a, b, c, d]) = queue_of();
        a.0.set_stalled(true);
        assert_eq!(turns([&a, &b, &c, &d]), [true, true, false, false]);
        b.0.set_stalled(true);
        assert_eq!(turns([&a, &b, &c, &d]), [true, true, true, false]);
        a.0.set_stalled(false);
        assert_eq!(turns([&a, &b, &c, &d]), [true, false, false, false]);
        drop(a);
        assert_eq!(turns([&b, &c, &d]), [true, false, false], "`b` is still marked as stalled");
        b.0.set_stalled(true);
        drop(c);
        assert_eq!(turns([&d]), [true]);
    }

    #[test]
    fn a_reservation_lasts_until_the_next_response() {
        let (queue, key, [a, b]) = queue_of();
        assert!(!a.0.has_reservation());
        queue.notify(&key);
        assert!(a.0.has_reservation() && !b.0.has_reservation());
        a.0.set_stalled(false);
        assert!(!a.0.has_reservation());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_waiter_has_left_the_queue_when_its_acquire_returns() {
        use crate::{DistributedLock as _, LockExt as _};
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
