//! Admits as many cases at once as the machine can run with short scheduling delays.
//!
//! This is a weighted FIFO semaphore whose size follows the stalls of the runner's process.

use std::sync::{Condvar, PoisonError};
use std::time::{Duration, Instant};

use lockkit_core::support::Mutex;

use crate::util::latency::is_timing_run;
use crate::util::stall::stood_still;

/// The most light cases (those not tagged `heavy`) that run at once. Cases mostly sleep, so this
/// far exceeds the number of CPUs.
const MAX_SLOTS: usize = 64;

/// Other processes can cause delays that fewer cases would not shorten.
const MIN_SLOTS: usize = 8;

const HEAVY_SLOTS: usize = 4;

/// How often the number of slots changes, and the period over which stalls are measured for it.
const PERIOD: Duration = Duration::from_millis(250);

/// The share of the time for which the runner may be stalled.
const MAX_STALL_SHARE: f64 = 0.1;

/// The same for a timing run, which needs a nearly idle CPU.
const MAX_STALL_SHARE_FOR_TIMING: f64 = 0.03;

static STATE: Mutex<State> = Mutex::new(State::START);

static CHANGED: Condvar = Condvar::new();

#[derive(Debug)]
struct State {
    slots: usize,
    used: usize,
    resized: Option<Instant>,
    /// Tickets keep the order FIFO, so that large reservations do not starve.
    next_ticket: u64,
    now_serving: u64,
}

impl State {
    const START: Self =
        Self { slots: MIN_SLOTS, used: 0, resized: None, next_ticket: 0, now_serving: 0 };

    /// Shrinks by a tenth if the machine is overloaded. Otherwise grows, unless slots are unused.
    fn resize(&mut self, is_overloaded: bool, wanted: usize) {
        if is_overloaded {
            self.slots = (self.slots * 9 / 10).max(MIN_SLOTS);
        } else if self.used + wanted > self.slots {
            self.slots = (self.slots + 2).min(MAX_SLOTS);
        }
    }

    fn admits(&mut self, wanted: usize) -> bool {
        if self.resized.is_none_or(|resized| resized.elapsed() >= PERIOD) {
            let share = if is_timing_run() { MAX_STALL_SHARE_FOR_TIMING } else { MAX_STALL_SHARE };
            self.resize(stood_still(PERIOD) > PERIOD.mul_f64(share), wanted);
            self.resized = Some(Instant::now());
        }
        self.used + wanted <= self.slots
    }
}

/// Reserved slots, which are returned on drop.
#[derive(Debug)]
pub(crate) struct Reservation(usize);

impl Reservation {
    /// Blocks until a case may start.
    pub(crate) fn wait(heavy: bool) -> Self {
        let wanted = if heavy { HEAVY_SLOTS } else { 1 };
        let mut state = STATE.lock();
        let ticket = state.next_ticket;
        state.next_ticket += 1;
        while state.now_serving != ticket || !state.admits(wanted) {
            state = CHANGED.wait_timeout(state, PERIOD).unwrap_or_else(PoisonError::into_inner).0;
        }
        state.now_serving += 1;
        state.used += wanted;
        CHANGED.notify_all();
        Self(wanted)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        STATE.lock().used -= self.0;
        CHANGED.notify_all();
    }
}

/// Limits the cases that use one backend. Without it, the cases of an overloaded server would last
/// longest, and so take more and more of the slots.
#[derive(Debug, Default)]
pub(crate) struct BackendLimit {
    used: Mutex<usize>,
    finished: Condvar,
}

/// A share of a [`BackendLimit`], which is returned on drop.
#[derive(Debug)]
pub(crate) struct BackendPermit<'a>(&'a BackendLimit, usize);

impl BackendLimit {
    /// Blocks until fewer than `limit` cases use the backend. A heavy case runs alone, because it can
    /// slow the server enough to expire the leases of another.
    pub(crate) fn wait(&self, limit: usize, heavy: bool) -> BackendPermit<'_> {
        let limit = limit.max(1);
        let wanted = if heavy { limit } else { 1 };
        let waited = self.finished.wait_while(self.used.lock(), |used| *used + wanted > limit);
        *waited.unwrap_or_else(PoisonError::into_inner) += wanted;
        BackendPermit(self, wanted)
    }
}

impl Drop for BackendPermit<'_> {
    fn drop(&mut self) {
        *self.0.used.lock() -= self.1;
        self.0.finished.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settle(slots: usize, used: usize, is_overloaded: bool) -> usize {
        let mut state = State { slots, used, ..State::START };
        (0..100).for_each(|_| state.resize(is_overloaded, 1));
        state.slots
    }

    #[test]
    fn slots_follow_the_load_within_their_limits() {
        assert_eq!(settle(MIN_SLOTS, MAX_SLOTS, false), MAX_SLOTS);
        assert_eq!(settle(MAX_SLOTS, MAX_SLOTS, true), MIN_SLOTS);
        assert_eq!(settle(20, 10, false), 20, "unused slots must not accumulate");
    }
}
