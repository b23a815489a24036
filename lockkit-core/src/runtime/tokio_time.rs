//! Time, timers and tasks of an application's runtime, for tests with paused time.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::runtime::Handle;
use tokio::task::AbortHandle;
use tokio::time::{Instant, Sleep, sleep_until};

use super::{TimerHandler, TimerSlot};
use crate::types::BootInstant;
use crate::util::Mutex;

/// The longest sleep. It is beyond any test, and within the range of every platform's `Instant`.
const MAX_SLEEP: Duration = Duration::from_hours(30 * 365 * 24);

/// Clocks that start at the real time and advance with a tokio runtime's clock.
#[derive(Debug)]
pub(crate) struct TokioTime {
    runtime: Handle,
    origin: Instant,
    boot_origin: BootInstant,
    system_origin: SystemTime,
    /// The time and the task of each pending timer, by the ID of its slot.
    timers: Mutex<HashMap<u64, (BootInstant, AbortHandle)>>,
}

impl TokioTime {
    /// Follows the current runtime. Returns `None` if there is none.
    pub(crate) fn current() -> Option<Self> {
        Some(Self {
            runtime: Handle::try_current().ok()?,
            origin: Instant::now(),
            boot_origin: BootInstant::now(),
            system_origin: SystemTime::now(),
            timers: Mutex::default(),
        })
    }

    /// Sets the wall-clock time at which the clocks start.
    pub(crate) fn starting_at(self, system_origin: SystemTime) -> Self {
        Self { system_origin, ..self }
    }

    fn elapsed(&self) -> Duration {
        // Backend code runs in the context of the background runtime, whose clock is not paused. A
        // runtime cannot be entered from a thread-local destructor.
        let is_exiting = Handle::try_current().is_err_and(|e| e.is_thread_local_destroyed());
        let _context = (!is_exiting).then(|| self.runtime.enter());
        self.origin.elapsed()
    }

    pub(super) fn now(&self) -> BootInstant {
        self.boot_origin + self.elapsed()
    }

    pub(super) fn system_time(&self) -> SystemTime {
        self.system_origin + self.elapsed()
    }

    fn instant(&self, at: BootInstant) -> Instant {
        self.origin + at.since(self.boot_origin).min(MAX_SLEEP)
    }

    pub(super) async fn sleep_until(&self, at: BootInstant) {
        if at == BootInstant::FAR_FUTURE {
            // A paused runtime would advance to any timer, however distant.
            return std::future::pending().await;
        }
        self.timer(at).await;
    }

    fn timer(&self, at: BootInstant) -> Sleep {
        let _context = self.runtime.enter();
        sleep_until(self.instant(at))
    }

    pub(super) fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(future);
    }

    /// Like the watchdog, leaves an earlier timer of the same handler in place.
    pub(super) fn schedule(self: &Arc<Self>, handler: &Arc<impl TimerHandler>, at: BootInstant) {
        let id = handler.slot().id;
        let mut timers = self.timers.lock();
        if timers.get(&id).is_some_and(|(scheduled, _)| *scheduled <= at) {
            return;
        }
        let time = Arc::clone(self);
        let handler = Arc::clone(handler);
        let task = self.runtime.spawn(async move {
            time.sleep_until(at).await;
            time.timers.lock().remove(&id);
            handler.on_timer();
        });
        if let Some((_, later)) = timers.insert(id, (at, task.abort_handle())) {
            later.abort();
        }
    }

    pub(super) fn cancel(&self, slot: &TimerSlot) {
        let removed = self.timers.lock().remove(&slot.id);
        if let Some((_, task)) = removed {
            task.abort();
        }
    }
}
