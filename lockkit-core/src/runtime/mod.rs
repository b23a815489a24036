//! The background threads and their timers. Nothing here is specific to locks.

mod alarm;
pub(crate) mod background;
mod caller;
mod drivers;
pub(crate) mod fork;
mod in_flight;
pub(crate) mod logging;
mod pending;
mod per_runtime;
mod scheduler;
mod sleep;
mod timers;
#[cfg(feature = "testing")]
mod tokio_time;

pub use self::background::{on_background_runtime, until_handed_off};
pub use self::caller::{CallerRuntime, unless_stalled};
pub use self::drivers::can_drive_connections;
pub(crate) use self::in_flight::InFlight;
pub(crate) use self::logging::CallerSpan;
pub(crate) use self::pending::{PendingGuard, PendingWork};
pub use self::per_runtime::PerRuntime;
pub(crate) use self::scheduler::Scheduler;
use self::sleep::sleep_until;
pub(crate) use self::timers::{TimerHandler, TimerSlot};
#[cfg(feature = "testing")]
pub(crate) use self::tokio_time::TokioTime;
