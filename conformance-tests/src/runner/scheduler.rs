//! Admits as many cases at once as the machine can run with short scheduling delays.
//!
//! This is a weighted FIFO semaphore whose size follows the [`slowdown`] of a computation.

use std::sync::{Condvar, Once, PoisonError};
use std::time::{Duration, Instant};

use lockkit_core::support::Mutex;
use rustix::time::{ClockId, clock_gettime};

use crate::util::latency::is_timing_run;

/// The most light cases (those not tagged `heavy`) that run at once. Cases mostly sleep, so this
/// far exceeds the number of CPUs.
const MAX_SLOTS: usize = 64;

/// Other processes can cause delays that fewer cases would not shorten.
const MIN_SLOTS: usize = 8;

const HEAVY_SLOTS: usize = 4;

/// The pause between two measurements of the slowdown.
const PERIOD: Duration = Duration::from_millis(200);

/// The CPU time of one measurement. It spans several time slices.
const SAMPLE: Duration = Duration::from_millis(8);

/// The slowdown above which fewer cases are admitted. A lower value leaves the CPUs idle between
/// bursts.
const MAX_SLOWDOWN: f64 = 3.0;

/// The same for a timing run, which needs a nearly idle CPU.
const MAX_SLOWDOWN_FOR_TIMING: f64 = 1.2;

static STATE: Mutex<State> = Mutex::new(State::START);

static CHANGED: Condvar = Condvar::new();

#[derive(Debug)]
struct State {
    slots: usize,
    used: usize,
    /// Tickets keep the order FIFO, so that large reservations do not starve.
    next_ticket: u64,
    now_serving: u64,
}

impl State {
    const START: Self = Self { slots: MIN_SLOTS, used: 0, next_ticket: 0, now_serving: 0 };

    /// Shrinks by a tenth if the machine is overloaded. Otherwise grows, if a case is waiting.
    fn resize(&mut self, is_overloaded: bool) {
        if is_overloaded {
            self.slots = (self.slots * 9 / 10).max(MIN_SLOTS);
        } else if self.now_serving != self.next_ticket {
            self.slots = (self.slots + 1).min(MAX_SLOTS);
        }
    }
}

/// Returns the ratio of the elapsed time to the CPU time of a short computation.
///
/// A busy server is slowed by about as much. The delay of a sleeping thread is no substitute: the
/// kernel runs such a thread at once, even if dozens of others wait for a CPU.
fn slowdown() -> f64 {
    let cpu_time = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
    let start = Instant::now();
    let end = cpu_time() + SAMPLE;
    while cpu_time() < end {}
    start.elapsed().div_duration_f64(SAMPLE)
}

/// Resizes the semaphore while cases run, until the process exits.
fn follow_the_load() {
    let limit = if is_timing_run() { MAX_SLOWDOWN_FOR_TIMING } else { MAX_SLOWDOWN };
    loop {
        std::thread::sleep(PERIOD);
        if STATE.lock().used > 0 {
            let is_overloaded = slowdown() > limit;
            STATE.lock().resize(is_overloaded);
            CHANGED.notify_all();
        }
    }
}

/// Reserved slots, which are returned on drop.
#[derive(Debug)]
pub(crate) struct Reservation(usize);

impl Reservation {
    /// Blocks until a case may start.
    pub(crate) fn wait(heavy: bool) -> Self {
        static MONITOR: Once = Once::new();
        MONITOR.call_once(|| drop(std::thread::spawn(follow_the_load)));
        let wanted = if heavy { HEAVY_SLOTS } else { 1 };
        let mut state = STATE.lock();
        let ticket = state.next_ticket;
        state.next_ticket += 1;
        while state.now_serving != ticket || state.used + wanted > state.slots {
            state = CHANGED.wait(state).unwrap_or_else(PoisonError::into_inner);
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
    use std::sync::Barrier;

    use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};

    use super::*;

    fn settle(slots: usize, waiting: u64, is_overloaded: bool) -> usize {
        let mut state = State { slots, next_ticket: waiting, ..State::START };
        (0..100).for_each(|_| state.resize(is_overloaded));
        state.slots
    }

    #[test]
    fn slots_follow_the_load_within_their_limits() {
        assert_eq!(settle(MIN_SLOTS, 1, false), MAX_SLOTS);
        assert_eq!(settle(MAX_SLOTS, 1, true), MIN_SLOTS);
        assert_eq!(settle(20, 0, false), 20, "unused slots must not accumulate");
    }

    #[test]
    fn threads_that_share_a_cpu_measure_a_slowdown() {
        let mut cpu = CpuSet::new();
        cpu.set(sched_getcpu());
        let ready = Barrier::new(8);
        let measure = || {
            sched_setaffinity(None, &cpu).unwrap();
            ready.wait();
            (0..10).map(|_| slowdown()).sum::<f64>() / 10.0
        };
        let means = std::thread::scope(|scope| {
            [(); 8].map(|()| scope.spawn(measure)).map(|thread| thread.join().unwrap())
        });
        assert!(means.iter().any(|mean| *mean > MAX_SLOWDOWN), "{means:?}");
    }
}
