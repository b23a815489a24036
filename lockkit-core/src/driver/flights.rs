//! Groups the tasks of one client that need the same cache entry.

use std::collections::HashMap;
use std::sync::Arc;

use tokio::sync::{OwnedMutexGuard, watch};

use crate::types::Key;
use crate::util::Mutex;

/// The keys for which [`single_flight`](crate::LockExt::single_flight) calls are in progress.
#[derive(Debug, Clone, Default)]
pub(crate) struct Flights(Arc<Mutex<HashMap<Key, Group>>>);

#[derive(Debug, Default)]
struct Group {
    members: usize,
    turn: Arc<tokio::sync::Mutex<()>>,
    filled: watch::Sender<()>,
}

/// One call's place in the group of its key. The group is removed with its last member.
#[derive(Debug)]
pub(crate) struct FlightMember {
    flights: Flights,
    key: Key,
    turn: Arc<tokio::sync::Mutex<()>>,
    filled: watch::Receiver<()>,
}

/// The permission to contend for the lock on behalf of the group. Dropping it passes it on.
#[derive(Debug)]
pub(crate) struct Turn {
    _guard: OwnedMutexGuard<()>,
}

impl Flights {
    pub(crate) fn join(&self, key: &Key) -> FlightMember {
        let mut groups = self.0.lock();
        let group = groups.entry(key.clone()).or_default();
        group.members += 1;
        let (turn, filled) = (Arc::clone(&group.turn), group.filled.subscribe());
        FlightMember { flights: self.clone(), key: key.clone(), turn, filled }
    }
}

impl FlightMember {
    pub(crate) fn key(&self) -> &Key {
        &self.key
    }

    /// Waits for this member's turn. Returns `None` if the entry has been filled since the member
    /// joined or this method last returned.
    pub(crate) async fn turn(&mut self) -> Option<Turn> {
        let turn = tokio::select! {
            biased;
            _ = self.filled.changed() => return None,
            guard = Arc::clone(&self.turn).lock_owned() => Turn { _guard: guard },
        };
        // The previous turn may have ended between the polls of the two branches.
        (!self.filled.borrow_and_update().has_changed()).then_some(turn)
    }

    /// Makes all waiting members look up the entry again.
    pub(crate) fn announce_filled(&self) {
        // Wakers run outside the mutex.
        let filled = self.flights.0.lock().get(&self.key).map(|group| group.filled.clone());
        if let Some(filled) = filled {
            filled.send_replace(());
        }
    }
}

impl Drop for FlightMember {
    fn drop(&mut self) {
        let mut groups = self.flights.0.lock();
        let Some(group) = groups.get_mut(&self.key) else { return };
        group.members -= 1;
        if group.members == 0 {
            groups.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_fill_takes_precedence_over_a_turn_and_the_group_ends_with_its_members() {
        let (flights, key) = (Flights::default(), Key::new("k").unwrap());
        let (mut first, mut second) = (flights.join(&key), flights.join(&key));
        let turn = first.turn().await.unwrap();
        first.announce_filled();
        drop((turn, first));
        assert!(second.turn().await.is_none());
        assert!(second.turn().await.is_some());
        drop(second);
        assert!(flights.0.lock().is_empty());
    }
}
