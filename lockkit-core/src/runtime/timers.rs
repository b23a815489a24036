//! The watchdog's process-wide timer queue.
//!
//! On Linux, both the clock and the alarm use `CLOCK_BOOTTIME`, which advances during system
//! suspend. The alarm is armed lazily: neither adding a later timer nor cancelling the earliest one
//! changes it. An acquire-release loop therefore makes no system calls here.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::alarm::Alarm;
use crate::types::BootInstant;
use crate::util::Mutex;

/// A callback for an expired timer.
pub(crate) trait TimerHandler: Send + Sync + 'static {
    fn slot(&self) -> &TimerSlot;

    /// Called on the watchdog thread, once per scheduled timer.
    fn on_timer(self: Arc<Self>);
}

/// A handler's position in the queue.
#[derive(Debug)]
pub(crate) struct TimerSlot {
    pub(super) id: u64,
    /// The scheduled time, or zero if not queued. Written only under the queue's mutex.
    at: AtomicU64,
}

impl TimerSlot {
    pub(crate) fn new() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self { id: NEXT.fetch_add(1, Ordering::Relaxed), at: AtomicU64::new(0) }
    }
}

pub(crate) struct Timers {
    queue: Mutex<Queue>,
    alarm: Alarm,
}

struct Queue {
    /// Keyed by the scheduled time in nanoseconds, then by the ID of the `TimerSlot`.
    entries: BTreeMap<(u64, u64), Arc<dyn TimerHandler>>,
    /// The time for which the alarm is armed, or `u64::MAX` if it is disarmed.
    armed: u64,
}

impl Timers {
    pub(crate) fn new() -> std::io::Result<Self> {
        Ok(Self {
            queue: Mutex::new(Queue { entries: BTreeMap::new(), armed: u64::MAX }),
            alarm: Alarm::new()?,
        })
    }

    /// Schedules `entry` to fire no later than `at`. An earlier timer is left in place, because a
    /// handler that fires too early reschedules itself.
    pub(crate) fn schedule<D: TimerHandler>(&self, entry: &Arc<D>, at: BootInstant) {
        let mut queue = self.queue.lock();
        let slot = entry.slot();
        let old = slot.at.load(Ordering::Relaxed);
        let at = at.as_nanos().max(1);
        if old != 0 && old <= at {
            return;
        }
        let erased: Arc<dyn TimerHandler> =
            queue.entries.remove(&(old, slot.id)).unwrap_or_else(|| Arc::clone(entry) as _);
        slot.at.store(at, Ordering::Relaxed);
        queue.entries.insert((at, slot.id), erased);
        if at < queue.armed {
            queue.armed = at;
            self.alarm.set(at);
        }
    }

    pub(crate) fn cancel(&self, slot: &TimerSlot) {
        let removed = {
            let mut queue = self.queue.lock();
            let at = slot.at.swap(0, Ordering::Relaxed);
            if at == 0 { None } else { queue.entries.remove(&(at, slot.id)) }
        };
        drop(removed);
    }

    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn len(&self) -> usize {
        self.queue.lock().entries.len()
    }

    /// Whether an entry is queued for exactly this instant.
    #[cfg(test)]
    pub(crate) fn has(&self, at: BootInstant) -> bool {
        self.queue.lock().entries.keys().any(|(queued, _)| *queued == at.as_nanos())
    }

    /// Fires timers as they expire. Runs on the watchdog thread and never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut alarm = self.alarm.listen();
        loop {
            let now = BootInstant::now();
            while let Some(entry) = self.pop(now) {
                // A panic in a handler or its destructor must not stop the other timers.
                let _ = catch_unwind(AssertUnwindSafe(|| entry.on_timer()));
            }
            if self.rearm() {
                alarm.fired().await;
            }
        }
    }

    fn pop(&self, now: BootInstant) -> Option<Arc<dyn TimerHandler>> {
        let mut queue = self.queue.lock();
        let first = queue.entries.first_entry()?;
        if first.key().0 > now.as_nanos() {
            return None;
        }
        let entry = first.remove();
        entry.slot().at.store(0, Ordering::Relaxed);
        Some(entry)
    }

    /// Arms the alarm for the earliest entry. Returns `false` if that entry is already due.
    fn rearm(&self) -> bool {
        let mut queue = self.queue.lock();
        let first = queue.entries.first_key_value().map_or(u64::MAX, |((at, _), _)| *at);
        queue.armed = first;
        if first <= BootInstant::now().as_nanos() {
            return false;
        }
        self.alarm.set(first);
        true
    }
}

impl fmt::Debug for Timers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Timers")
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    struct Panics(TimerSlot);

    impl TimerHandler for Panics {
        fn slot(&self) -> &TimerSlot {
            &self.0
        }

        fn on_timer(self: Arc<Self>) {}
    }

    impl Drop for Panics {
        fn drop(&mut self) {
            panic!("intentional panic in a destructor");
        }
    }

    #[tokio::test]
    async fn a_panicking_destructor_does_not_stop_the_watchdog() {
        let timers = Arc::new(Timers::new().unwrap());
        let run = tokio::spawn(Arc::clone(&timers).run());
        for _ in 0..2 {
            timers.schedule(&Arc::new(Panics(TimerSlot::new())), BootInstant::now());
            while timers.len() > 0 && !run.is_finished() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
        assert!(!run.is_finished(), "the watchdog stopped");
    }
}
