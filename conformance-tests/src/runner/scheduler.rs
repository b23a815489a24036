//! Limits the load of concurrent cases with a weighted FIFO semaphore.

use std::sync::{Condvar, PoisonError};

use lockkit_core::support::Mutex;

/// The number of light cases (those not tagged `heavy`) that run concurrently. Cases mostly sleep,
/// so this exceeds the number of CPUs, but it is low enough to keep scheduling delays short.
pub(crate) const TOTAL_SLOTS: usize = 20;

const HEAVY_SLOTS: usize = 6;

const HALF_SLOTS: usize = TOTAL_SLOTS / 2;

static SCHEDULER: Scheduler = Scheduler {
    state: Mutex::new(State { free: TOTAL_SLOTS, heavy: false, next_ticket: 0, now_serving: 0 }),
    changed: Condvar::new(),
};

struct Scheduler {
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    free: usize,
    /// Whether the running cases are heavy. Heavy and light cases never overlap: a heavy case can
    /// slow a shared server enough to expire the short leases of a light one.
    heavy: bool,
    /// Tickets keep the order FIFO, so that large reservations do not starve.
    next_ticket: u64,
    now_serving: u64,
}

/// The weight of a reservation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Load {
    Light,
    Heavy,
    /// Half of all slots, for a repeated case or a mid-run fault, which are sensitive to load.
    Half,
}

/// Reserved slots, which are returned on drop.
#[derive(Debug)]
pub(crate) struct Reservation(usize);

impl Reservation {
    /// Blocks until enough slots are free.
    pub(crate) fn wait(load: Load) -> Self {
        let slots = match load {
            Load::Light => 1,
            Load::Heavy => HEAVY_SLOTS,
            Load::Half => HALF_SLOTS,
        };
        let mut state = SCHEDULER.state.lock();
        let ticket = state.next_ticket;
        state.next_ticket += 1;
        let heavy = load == Load::Heavy;
        let fits = |state: &State| {
            state.free == TOTAL_SLOTS || (state.free >= slots && state.heavy == heavy)
        };
        while state.now_serving != ticket || !fits(&state) {
            state = SCHEDULER.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        state.now_serving += 1;
        state.free -= slots;
        state.heavy = heavy;
        SCHEDULER.changed.notify_all();
        Self(slots)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        SCHEDULER.state.lock().free += self.0;
        SCHEDULER.changed.notify_all();
    }
}
