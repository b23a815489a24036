//! Groups the tasks of one client that need the same cache entry.
//!
//! One member of a group has the *turn*: it contends for the lock on behalf of the others. A turn
//! expires unless it is renewed, so the group does not depend on a task that hangs or is no longer
//! polled. Like any acquire that is not polled, that task's can still keep the key for one TTL.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, watch};

use crate::runtime::Scheduler;
use crate::types::{BootInstant, Key};
use crate::util::Mutex;

/// The keys for which [`single_flight`](crate::LockExt::single_flight) calls are in progress.
#[derive(Debug, Clone, Default)]
pub(crate) struct Flights(Arc<Mutex<HashMap<Key, Entry>>>);

#[derive(Debug, Default)]
struct Entry {
    members: usize,
    next_id: u64,
    group: Arc<Group>,
}

#[derive(Debug, Default)]
struct Group {
    /// The member that has the turn, and when the turn expires.
    turn: Mutex<Option<(u64, BootInstant)>>,
    turn_ended: Notify,
    filled: watch::Sender<()>,
    failures: AtomicU64,
}

/// One call's place in the group of its key. Dropping it passes on its turn, and the group is removed
/// with its last member.
#[derive(Debug)]
pub(crate) struct FlightMember {
    flights: Flights,
    key: Key,
    id: u64,
    group: Arc<Group>,
    filled: watch::Receiver<()>,
    turn_length: Duration,
    /// The number of fills that had failed when this member joined.
    earlier_failures: u64,
}

impl Flights {
    pub(crate) fn join(&self, key: &Key, turn_length: Duration) -> FlightMember {
        let mut entries = self.0.lock();
        let entry = entries.entry(key.clone()).or_default();
        entry.members += 1;
        entry.next_id += 1;
        let id = entry.next_id;
        let group = Arc::clone(&entry.group);
        let filled = group.filled.subscribe();
        let earlier_failures = group.failures.load(Ordering::Acquire);
        FlightMember {
            flights: self.clone(),
            key: key.clone(),
            id,
            group,
            filled,
            turn_length,
            earlier_failures,
        }
    }
}

impl FlightMember {
    pub(crate) fn key(&self) -> &Key {
        &self.key
    }

    /// Waits for this member's turn. Returns `false` instead if the entry has been filled since the
    /// member joined or this method last returned.
    pub(crate) async fn take_turn(&mut self, scheduler: &Scheduler) -> bool {
        loop {
            let expires = {
                let mut turn = self.group.turn.lock();
                let now = scheduler.now();
                // Checked under the mutex, because a fill is announced before its turn ends.
                if self.filled.borrow_and_update().has_changed() {
                    return false;
                }
                match *turn {
                    Some((_, expires)) if now < expires => expires,
                    _ => {
                        *turn = Some((self.id, now + self.turn_length));
                        return true;
                    }
                }
            };
            tokio::select! {
                biased;
                _ = self.filled.changed() => return false,
                () = self.group.turn_ended.notified() => {}
                () = scheduler.sleep_until(expires) => {}
            }
        }
    }

    /// Does nothing if another member has taken the turn.
    pub(crate) fn renew_turn(&self, now: BootInstant) {
        if let Some((_, expires)) = self.group.turn.lock().as_mut().filter(|(id, _)| *id == self.id)
        {
            *expires = now + self.turn_length;
        }
    }

    /// Makes all waiting members look up the entry again.
    pub(crate) fn announce_filled(&self) {
        self.group.filled.send_replace(());
    }

    /// Wakes all waiting members, which then see [`has_a_fill_failed`](Self::has_a_fill_failed).
    pub(crate) fn announce_failure(&self) {
        self.group.failures.fetch_add(1, Ordering::Release);
        self.announce_filled();
    }

    pub(crate) fn has_a_fill_failed(&self) -> bool {
        self.group.failures.load(Ordering::Acquire) != self.earlier_failures
    }
}

impl Drop for FlightMember {
    fn drop(&mut self) {
        let turn = self.group.turn.lock().take_if(|(id, _)| *id == self.id);
        if turn.is_some() {
            // A fill serves every member, and the newest one is the least likely to time out first.
            self.group.turn_ended.notify_last();
        }
        let mut entries = self.flights.0.lock();
        let Some(entry) = entries.get_mut(&self.key) else { return };
        entry.members -= 1;
        if entry.members == 0 {
            entries.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_fill_takes_precedence_over_a_turn_and_the_group_ends_with_its_members() {
        let flights = Flights::default();
        let key = Key::new("k").unwrap();
        let scheduler = Scheduler::default();
        let [mut first, mut second] = [(); 2].map(|()| flights.join(&key, Duration::MAX));
        assert!(first.take_turn(&scheduler).await);
        first.announce_filled();
        drop(first);
        assert!(!second.take_turn(&scheduler).await);
        assert!(second.take_turn(&scheduler).await);
        drop(second);
        assert!(flights.0.lock().is_empty());
    }
}
