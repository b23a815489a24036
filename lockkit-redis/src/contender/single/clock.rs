//! Detects steps of the server's clock.
//!
//! Redis stores expiries as wall-clock times. A step makes claims expire early or late, and a
//! backward step lowers the fencing tokens. The client cannot prevent this, but can warn about it.
//!
//! Only plain grants with fencing tokens on a standalone server sample the clock, so a step is
//! detected only between two such grants.

use std::time::Duration;

use lockkit_core::BootInstant;
use lockkit_core::support::Mutex;

/// The last observed offset between the server's clock and the local clock.
#[derive(Debug, Default)]
pub(crate) struct ServerClock(Mutex<Option<Offset>>);

/// Bounds on the server's time minus the local time, in microseconds.
#[derive(Debug, Clone, Copy)]
struct Offset {
    min: i128,
    max: i128,
    at: BootInstant,
}

/// Smaller steps are ignored: they are within the safety margin of a typical lease.
const MIN_STEP_MICROS: i128 = 10_000;

/// The tolerated drift, about ten times that of a typical clock.
const MAX_DRIFT_PPM: i128 = 1_000;

impl ServerClock {
    /// Records that the server's clock read `micros` between `sent` and `received`. If the clock
    /// has stepped, returns the size of the step and whether it was backward.
    pub(crate) fn observe(
        &self,
        micros: u64,
        sent: BootInstant,
        received: BootInstant,
    ) -> Option<(Duration, bool)> {
        let local = |at: BootInstant| i128::from(at.as_nanos() / 1000);
        let now = Offset {
            min: i128::from(micros) - local(received),
            max: i128::from(micros) - local(sent),
            at: received,
        };
        // Skip this sample if another thread is recording one.
        let mut previous = self.0.try_lock()?;
        let last = previous.replace(now)?;
        let elapsed = i128::try_from(received.since(last.at).as_micros()).unwrap_or(i128::MAX);
        let tolerance =
            MIN_STEP_MICROS.saturating_add(elapsed.saturating_mul(MAX_DRIFT_PPM) / 1_000_000);
        let ahead = now.min - last.max - tolerance;
        let behind = last.min - now.max - tolerance;
        let micros =
            |step: i128| Duration::from_micros(u64::try_from(step + tolerance).unwrap_or(0));
        if ahead > 0 {
            Some((micros(ahead), false))
        } else if behind > 0 {
            Some((micros(behind), true))
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> BootInstant {
        BootInstant::from_nanos(millis * 1_000_000)
    }

    #[test]
    fn each_step_is_reported_once() {
        let clock = ServerClock::default();
        assert_eq!(clock.observe(5_000_000, at(1000), at(1002)), None);
        assert_eq!(clock.observe(6_000_000, at(2000), at(2001)), None, "one second later");
        let (step, back) = clock.observe(8_500_000, at(3000), at(3001)).unwrap();
        assert!(!back && step.as_millis().abs_diff(1500) <= 2, "{step:?}");
        assert_eq!(clock.observe(9_500_000, at(4000), at(4001)), None, "already reported");
        let (step, back) = clock.observe(6_500_000, at(5000), at(5001)).unwrap();
        assert!(back && step.as_millis().abs_diff(4000) <= 2, "{step:?}");
    }

    #[test]
    fn latency_and_drift_are_not_steps() {
        let clock = ServerClock::default();
        assert_eq!(clock.observe(1_000_000, at(1000), at(1001)), None);
        assert_eq!(clock.observe(2_300_000, at(2000), at(2600)), None, "a 600 ms round trip");
        assert_eq!(clock.observe(1_003_605_000, at(1_003_600), at(1_003_601)), None, "drift");
    }
}
