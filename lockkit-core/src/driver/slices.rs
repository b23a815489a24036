//! The [time slices](TimeSlice) of the keys that one client has used recently.

use std::collections::HashMap;

use super::LiveClaim;
use super::claim::State;
use crate::machine::{Input, Status, TimeSlice, Usage};
use crate::types::{BootInstant, Key, Mode};
use crate::util::Mutex;

/// The number of keys at which slices are evicted. Losing a slice only postpones the next yield.
const CAPACITY: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct TimeSlices(Mutex<HashMap<Key, TimeSlice>>);

impl TimeSlices {
    pub(super) fn record(&self, key: &Key, now: BootInstant, usage: Usage) {
        let mut slices = self.0.lock();
        if let Some(slice) = slices.get_mut(key) {
            return slice.record(now, usage);
        }
        if slices.len() >= CAPACITY {
            slices.retain(|_, slice| slice.is_reused && !slice.is_stale(now));
            if slices.len() > CAPACITY / 2 {
                slices.clear();
            }
        }
        slices.insert(key.clone(), TimeSlice::new(now, usage));
    }
}

impl LiveClaim {
    /// Delays the claim's next attempt if its client has used up its time slice of the key.
    /// `notified` is whether the key has just been reported as possibly free.
    pub(super) fn yield_if_due(&self, state: &mut State, now: BootInstant, notified: bool) {
        let is_acquiring = matches!(state.machine.status(), Status::Attempting | Status::Waiting);
        if !is_acquiring || !state.machine.options().takes_turns() {
            return;
        }
        let until = self.client.slices.0.lock().get(&self.claim.key).and_then(|slice| {
            let after_notification = notified.then(|| slice.yield_after_notification(now));
            slice.yield_after_release().max(after_notification.flatten())
        });
        if let Some(until) = until {
            // All waiters then count their delays from the same release. With permits, releases can
            // be so frequent that the delay would never end.
            let restarts = notified && self.claim.mode == Mode::Exclusive;
            state.machine.handle(now, Input::Yield { until, restarts });
        }
    }
}
