//! Limits the rate of a warning that one failure of the store can cause for every key.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::log::Log;
use crate::runtime::{Scheduler, TimerHandler, TimerSlot};
use crate::types::BootInstant;
use crate::util::Mutex;

const WINDOW: Duration = Duration::from_secs(10);
const LINES_PER_WINDOW: u32 = 10;

/// Logs the first warnings of each window, and the number of the others when the window ends.
#[derive(Debug)]
pub(super) struct LimitedLog {
    log: Arc<Log>,
    /// What the summary counts.
    topic: &'static str,
    scheduler: Scheduler,
    /// Set and cancelled only while `window` is locked.
    timer: TimerSlot,
    window: Mutex<Window>,
}

#[derive(Debug)]
struct Window {
    end: BootInstant,
    logged: u32,
    /// Counted since the last summary.
    suppressed: u64,
}

impl LimitedLog {
    pub(super) fn new(log: &Arc<Log>, topic: &'static str, scheduler: &Scheduler) -> Arc<Self> {
        let window = Window { end: BootInstant::from_nanos(0), logged: 0, suppressed: 0 };
        Arc::new(Self {
            log: Arc::clone(log),
            topic,
            scheduler: scheduler.clone(),
            timer: TimerSlot::new(),
            window: Mutex::new(window),
        })
    }

    pub(super) fn warn(self: &Arc<Self>, message: impl fmt::Display) {
        let now = self.scheduler.now();
        let mut window = self.window.lock();
        if now >= window.end {
            window.end = now + WINDOW;
            window.logged = 0;
        }

        if window.logged < LINES_PER_WINDOW {
            window.logged += 1;
            drop(window);
            self.write(message.to_string());
        } else {
            window.suppressed += 1;
            self.scheduler.schedule(self, window.end);
        }
    }

    /// Logs the number of suppressed warnings, if there are any.
    pub(super) fn summarize(&self) {
        let mut window = self.window.lock();
        let count = std::mem::take(&mut window.suppressed);
        if count == 0 {
            return;
        }
        self.scheduler.cancel(&self.timer);
        drop(window);

        self.write(format!("suppressed {count} more warning(s) about {}", self.topic));
    }

    fn write(&self, message: String) {
        match self.scheduler {
            Scheduler::Background(_) => self.log.write(message.into()),
            // A paused clock would jump ahead while `close` waits for the logging thread.
            #[cfg(feature = "testing")]
            Scheduler::Tokio(_) => self.log.write_blocking(message.into()),
        }
    }
}

impl TimerHandler for LimitedLog {
    fn slot(&self) -> &TimerSlot {
        &self.timer
    }

    fn on_timer(self: Arc<Self>) {
        self.summarize();
    }
}
