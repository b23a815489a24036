//! Estimates whether a waiter will still be there when its turn leads to a grant.
//!
//! Normally, a waiter only needs the time for an attempt. A key is *oversubscribed* once the waiters at
//! the front keep giving up while new ones arrive, and until no waiter has given up for a while. A
//! waiter then needs twice as long as a turn has recently lasted. That includes the time for which
//! the key is held, so a caller that gets the key can also finish its work.
//!
//! A caller whose future will be dropped has no known deadline. The ages at which others have recently
//! been dropped stand in for it, until the waiter has outlived them all.
//!
//! Under steady overload, the oldest waiter always has less than a round trip left, so in strict order
//! every grant would be thrown away.

use std::time::Duration;

use super::waiter::{Waiter, WaiterState};
use crate::types::BootInstant;

/// A key is oversubscribed after this many wasted turns, so a single cancellation changes nothing.
const WASTE_LIMIT: u32 = 2;

/// A waiter that gives up is remembered for twice as long as it had waited, up to this limit. By then,
/// the waiters that arrive next have either been served or given up too.
const MAX_MEMORY: Duration = Duration::from_secs(120);

/// Allows for a turn that lasts longer than expected.
const SAFETY_FACTOR: u32 = 2;

/// Each drop moves the bounds of the recent ages towards its own by this fraction, so outliers fade. If
/// that were quick, the callers that are dropped last would seem to be patient, and take every grant.
const DROP_AGE_DECAY: u32 = 256;

pub(super) fn has_time(now: BootInstant, deadline: BootInstant, time: Duration) -> bool {
    now + time * SAFETY_FACTOR < deadline
}

/// A waiter that has given up.
#[derive(Debug, Clone, Copy)]
pub(super) struct Departure {
    pub(super) age: Duration,
    pub(super) was_dropped: bool,
    /// Whether it was at the front, so that it has wasted a turn.
    pub(super) is_wasted: bool,
}

#[derive(Debug, Default)]
pub(super) struct Overload {
    wasted_turns: u32,
    /// When `wasted_turns` is reset.
    forget_at: Option<BootInstant>,
    /// Whether a waiter has arrived since the last wasted turn.
    has_arrival: bool,
    gave_up_at_age: Duration,
    /// It rises at once, and falls by up to half with each turn.
    turn_length: Duration,
    /// The lowest and the highest recent age of a dropped waiter, once one has wasted a turn.
    dropped_at_ages: Option<(Duration, Duration)>,
}

impl Overload {
    pub(super) fn on_arrival(&mut self) {
        self.has_arrival = true;
    }

    pub(super) fn on_end_of_turn(&mut self, now: BootInstant, state: WaiterState) {
        if let WaiterState::HasTurn { since } = state {
            self.turn_length = now.since(since).max(self.turn_length / 2);
        }
    }

    pub(super) fn on_giving_up(&mut self, now: BootInstant, departure: Departure) {
        let Departure { age, was_dropped, is_wasted } = departure;
        if self.forget_at < Some(now) {
            self.wasted_turns = 0;
            self.dropped_at_ages = None;
        }
        self.forget_at = self.forget_at.max(Some(now + (age * 2).min(MAX_MEMORY)));
        if was_dropped && (is_wasted || self.dropped_at_ages.is_some()) {
            self.record_drop(age);
        }
        if !is_wasted {
            return;
        }

        self.gave_up_at_age = age;
        if std::mem::take(&mut self.has_arrival) {
            self.wasted_turns = self.wasted_turns.saturating_add(1);
        }
    }

    fn record_drop(&mut self, age: Duration) {
        let (lowest, highest) = self.dropped_at_ages.unwrap_or((age, age));
        let lowest = age.min(lowest + age.saturating_sub(lowest) / DROP_AGE_DECAY);
        let highest = age.max(highest - highest.saturating_sub(age) / DROP_AGE_DECAY);
        self.dropped_at_ages = Some((lowest, highest));
    }

    pub(super) fn is_oversubscribed(&self, now: BootInstant) -> bool {
        self.wasted_turns >= WASTE_LIMIT && Some(now) <= self.forget_at
    }

    /// How long the callers wait before they give up, if the key is oversubscribed.
    pub(super) fn patience(&self, now: BootInstant) -> Option<Duration> {
        self.is_oversubscribed(now).then_some(self.gave_up_at_age.min(MAX_MEMORY))
    }

    /// How long a turn that starts now may last, if its attempt takes `attempt_time`.
    pub(super) fn turn_time(&self, now: BootInstant, attempt_time: Duration) -> Duration {
        if self.is_oversubscribed(now) { attempt_time + self.turn_length } else { attempt_time }
    }

    /// Whether `waiter` is likely to wait for `time`.
    pub(super) fn will_stay<T>(
        &self,
        now: BootInstant,
        waiter: &Waiter<T>,
        time: Duration,
    ) -> bool {
        let age = now.since(waiter.arrived);
        let margin = time * SAFETY_FACTOR;
        let is_near = |(lowest, highest): (Duration, Duration)| {
            age + margin > lowest && age < highest + margin
        };
        let may_be_dropped =
            self.is_oversubscribed(now) && self.dropped_at_ages.is_some_and(is_near);
        has_time(now, waiter.deadline, time) && !may_be_dropped
    }
}
