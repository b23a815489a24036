//! The [time slices](TimeSlice) of the keys that one client has used recently.

use super::LiveClaim;
use super::claim::State;
use crate::machine::{Input, Status, TimeSlice, Usage};
use crate::types::{BootInstant, Key, Mode};
use crate::util::{BoundedMap, Mutex};

/// The number of keys at which slices are evicted. Losing a slice only postpones the next yield.
const CAPACITY: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct TimeSlices(Mutex<BoundedMap<Key, TimeSlice>>);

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
        let (after_release, after_notification) = {
            let slices = self.client.slices.0.lock();
            let Some(slice) = slices.get(&self.claim.key) else { return };
            (slice.yield_after_release(), slice.yield_after_notification(now).filter(|_| notified))
        };
        // With a restart, all waiters count their delays from the same release. Permits are released
        // too often for that.
        let restarts = after_notification.is_some() && self.claim.mode == Mode::Exclusive;
        if let Some(until) = after_release.max(after_notification) {
            state.machine.handle(now, Input::Yield { until, restarts });
        }
    }
}
