//! The alarm that wakes the watchdog. Any thread can set it.
//!
//! It is a `timerfd` on `CLOCK_BOOTTIME`. Other platforms use tokio's timer. Build with `--cfg
//! lockkit_portable_clock` to test that variant on Linux.

#[cfg(all(target_os = "linux", not(lockkit_portable_clock)))]
mod boottime;
#[cfg(not(all(target_os = "linux", not(lockkit_portable_clock))))]
mod portable;

#[cfg(all(target_os = "linux", not(lockkit_portable_clock)))]
pub(super) use boottime::Alarm;
#[cfg(not(all(target_os = "linux", not(lockkit_portable_clock))))]
pub(super) use portable::Alarm;
