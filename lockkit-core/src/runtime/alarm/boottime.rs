//! A `timerfd` on `CLOCK_BOOTTIME`, which advances during system suspend.

use std::io;
use std::os::fd::OwnedFd;

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::net::unix::pipe::Receiver;

pub(in crate::runtime) struct Alarm(OwnedFd);

impl Alarm {
    pub(in crate::runtime) fn new() -> io::Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        Ok(Self(timerfd_create(TimerfdClockId::Boottime, flags)?))
    }

    /// Arms the timer for `nanos` after boot, replacing the previous time. `u64::MAX` disarms it.
    pub(in crate::runtime) fn set(&self, nanos: u64) {
        let zero = Timespec { tv_sec: 0, tv_nsec: 0 };
        let at = if nanos == u64::MAX { zero } else { timespec(nanos) };
        let spec = Itimerspec { it_interval: zero, it_value: at };
        // This cannot fail, because the descriptor is valid and the time is in range.
        let _ = timerfd_settime(&self.0, TimerfdTimerFlags::ABSTIME, &spec);
    }

    /// Must be called within a tokio runtime.
    pub(in crate::runtime) fn listen(&self) -> Listener {
        // `AsyncFd`'s safe constructors are deprecated. A pipe `Receiver` works with any
        // pollable, readable descriptor, and its safe `unchecked` constructor skips the check for a
        // real pipe.
        let clone = self.0.try_clone();
        Listener(clone.and_then(Receiver::from_owned_fd_unchecked).ok())
    }
}

pub(in crate::runtime) struct Listener(Option<Receiver>);

impl Listener {
    pub(in crate::runtime) async fn fired(&mut self) {
        let readable = match &self.0 {
            Some(fd) => fd.readable().await.is_ok(),
            None => false,
        };
        match &self.0 {
            // Reading clears the readiness. The expiration count is not needed.
            Some(fd) if readable => drop(fd.try_read(&mut [0_u8; 8])),
            // The process has run out of descriptors, so fall back to polling.
            _ => tokio::time::sleep(std::time::Duration::from_millis(5)).await,
        }
    }
}

fn timespec(nanos: u64) -> Timespec {
    let seconds = i64::try_from(nanos / 1_000_000_000).unwrap_or(i64::MAX);
    let rest = i64::try_from(nanos % 1_000_000_000).unwrap_or(0);
    Timespec { tv_sec: seconds, tv_nsec: rest }
}
