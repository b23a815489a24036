//! The source of a client's time, timers and background tasks.

use std::sync::Arc;
use std::time::SystemTime;

#[cfg(feature = "testing")]
use super::tokio_time::TokioTime;
use super::{TimerHandler, TimerSlot, background, sleep_until};
use crate::types::{BootInstant, Clock};

/// Tells the time, and runs timers and tasks by that time.
#[derive(Debug, Clone)]
pub(crate) enum Scheduler {
    /// The background runtime and the watchdog, which the application cannot delay.
    Background(Clock),
    /// A test's own runtime, whose time may be paused.
    #[cfg(feature = "testing")]
    Tokio(Arc<TokioTime>),
}

impl Default for Scheduler {
    fn default() -> Self {
        Self::Background(Clock::default())
    }
}

impl Scheduler {
    pub(crate) fn now(&self) -> BootInstant {
        match self {
            Self::Background(clock) => clock.now(),
            #[cfg(feature = "testing")]
            Self::Tokio(time) => time.now(),
        }
    }

    /// The wall-clock time.
    pub(crate) fn system_time(&self) -> SystemTime {
        match self {
            Self::Background(_) => SystemTime::now(),
            #[cfg(feature = "testing")]
            Self::Tokio(time) => time.system_time(),
        }
    }

    /// Never returns before `at`.
    ///
    /// # Cancel safety
    /// Cancel-safe.
    pub(crate) async fn sleep_until(&self, at: BootInstant) {
        match self {
            Self::Background(clock) => sleep_until(clock.to_real(at)).await,
            #[cfg(feature = "testing")]
            Self::Tokio(time) => time.sleep_until(at).await,
        }
    }

    /// Spawns `future` as a detached task. Does nothing in a forked child.
    pub(crate) fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) {
        match (self, background::running()) {
            (_, None) => {}
            (Self::Background(_), Some(background)) => background.spawn(future),
            #[cfg(feature = "testing")]
            (Self::Tokio(time), _) => time.spawn(future),
        }
    }

    /// Calls `handler` no later than `at`. Does nothing in a forked child.
    pub(crate) fn schedule(&self, handler: &Arc<impl TimerHandler>, at: BootInstant) {
        match (self, background::running()) {
            (_, None) => {}
            (Self::Background(clock), Some(background)) => {
                background.timers().schedule(handler, clock.to_real(at));
            }
            #[cfg(feature = "testing")]
            (Self::Tokio(time), _) => time.schedule(handler, at),
        }
    }

    pub(crate) fn cancel(&self, slot: &TimerSlot) {
        match (self, background::running()) {
            (_, None) => {}
            (Self::Background(_), Some(background)) => background.timers().cancel(slot),
            #[cfg(feature = "testing")]
            (Self::Tokio(time), _) => time.cancel(slot),
        }
    }
}
