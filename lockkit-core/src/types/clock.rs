//! The clock that all deadlines are measured with.
//!
//! On Linux this is `CLOCK_BOOTTIME`, which advances during system suspend, so a holder that
//! resumes after its lease has expired detects the loss. Other systems use the monotonic clock,
//! which may stop during suspend.

use std::fmt;
use std::ops::{Add, Sub};
use std::time::Duration;

/// An instant on the local clock used for deadlines (`CLOCK_BOOTTIME` on Linux), in nanoseconds
/// since boot.
///
/// Arithmetic saturates at zero and at [`BootInstant::FAR_FUTURE`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BootInstant(u64);

impl BootInstant {
    /// An instant later than any real deadline.
    pub const FAR_FUTURE: Self = Self(u64::MAX);

    /// Returns the current time.
    pub fn now() -> Self {
        Self(raw::now())
    }

    /// Creates an instant from nanoseconds since boot.
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Returns the nanoseconds since boot.
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// The time from `earlier` to `self`; zero if `earlier` is later.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for BootInstant {
    type Output = Self;

    fn add(self, rhs: Duration) -> Self {
        Self(self.0.saturating_add(nanos(rhs)))
    }
}

impl Sub<Duration> for BootInstant {
    type Output = Self;

    fn sub(self, rhs: Duration) -> Self {
        Self(self.0.saturating_sub(nanos(rhs)))
    }
}

impl fmt::Debug for BootInstant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} after boot", Duration::from_nanos(self.0))
    }
}

fn nanos(d: Duration) -> u64 {
    u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(unix)]
mod raw {
    use rustix::time::{ClockId, clock_gettime};

    #[cfg(all(target_os = "linux", not(lockkit_portable_clock)))]
    const CLOCK: ClockId = ClockId::Boottime;
    /// This clock is system-wide, so one process can pass a deadline to another.
    #[cfg(not(all(target_os = "linux", not(lockkit_portable_clock))))]
    const CLOCK: ClockId = ClockId::Monotonic;

    pub(super) fn now() -> u64 {
        let t = clock_gettime(CLOCK);
        let seconds = u64::try_from(t.tv_sec).unwrap_or(0);
        seconds * 1_000_000_000 + u64::try_from(t.tv_nsec).unwrap_or(0)
    }
}

#[cfg(not(unix))]
mod raw {
    use std::sync::OnceLock;
    use std::time::Instant;

    pub(super) fn now() -> u64 {
        static START: OnceLock<Instant> = OnceLock::new();
        let start = START.get_or_init(Instant::now);
        // `LiveClaim` stores zero for "no deadline", so this clock must never return zero.
        u64::try_from(start.elapsed().as_nanos()).unwrap_or(u64::MAX).saturating_add(1)
    }
}

/// The time source of a [`Core`](crate::Core). The default is the real clock.
///
/// Tests can advance an adjustable clock to simulate a system suspend, after which time has passed
/// but no timer has fired yet.
#[derive(Debug, Clone, Default)]
pub struct Clock {
    #[cfg(feature = "testing")]
    ahead: Option<std::sync::Arc<std::sync::atomic::AtomicU64>>,
}

impl Clock {
    /// Creates a clock that [`Clock::advance`] can move forward.
    #[cfg(feature = "testing")]
    pub fn adjustable() -> Self {
        Self { ahead: Some(Default::default()) }
    }

    /// Advances an adjustable clock. Has no effect on the default clock.
    #[cfg(feature = "testing")]
    pub fn advance(&self, by: Duration) {
        if let Some(ahead) = &self.ahead {
            ahead.fetch_add(nanos(by), std::sync::atomic::Ordering::SeqCst);
        }
    }

    pub(crate) fn now(&self) -> BootInstant {
        BootInstant::now() + self.offset()
    }

    /// Converts a time on this clock to the real clock, which timers use.
    pub(crate) fn to_real(&self, at: BootInstant) -> BootInstant {
        at - self.offset()
    }

    fn offset(&self) -> Duration {
        #[cfg(feature = "testing")]
        if let Some(ahead) = &self.ahead {
            return Duration::from_nanos(ahead.load(std::sync::atomic::Ordering::SeqCst));
        }
        Duration::ZERO
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_saturate() {
        let now = BootInstant::now();
        assert_eq!(now + Duration::MAX, BootInstant::FAR_FUTURE);
        assert_eq!(now - Duration::MAX, BootInstant::from_nanos(0));
        assert_eq!(now.since(now + Duration::from_secs(1)), Duration::ZERO);
    }

    #[test]
    fn the_clock_advances() {
        let a = BootInstant::now();
        std::thread::sleep(Duration::from_millis(5));
        assert!(BootInstant::now().since(a) >= Duration::from_millis(5));
    }
}
