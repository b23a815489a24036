//! The intervals at which a waiter polls the store.
//!
//! They grow from `poll_min` to `poll_max`. A waiter that other clients overtake polls faster for a
//! while. With notifications, the default `poll_max` and unlimited attempts, one that has seen the
//! same holder for 3 s polls about every half TTL, at intervals of up to 18 s. Every waiter also
//! polls when the holder's lease would expire.
//!
//! Retries after a store error have their own backoff, from about 100 ms to `poll_max`, unless the
//! request limits its attempts.

use std::time::Duration;

use super::timing::TICK;
use crate::util::Backoff;

/// The interval over which waiters spread their attempts after a holder's lease expires.
const EXPIRY_JITTER: Duration = Duration::from_millis(8);

/// A waiter that is still overtaken after this long is *starving*, and polls at the highest rate.
pub(super) const STARVING_AFTER: Duration = Duration::from_millis(450);

/// The ratio of the configured minimum interval to that of a starving waiter.
const MAX_SPEED_UP: f64 = 20.0;

/// A waiter that has seen the same holder for this long relies on its release notification.
pub(super) const QUIET_AFTER: Duration = Duration::from_secs(3);

/// The poll interval of such a waiter. A lost notification then delays it less than a crashed holder
/// would.
pub(crate) fn quiet_interval(ttl: Duration, random: f64) -> Duration {
    ttl.min(Duration::from_secs(30)).mul_f64(0.5 + random / 10.0)
}

#[derive(Debug)]
pub(super) struct PollSchedule {
    /// The configured intervals.
    pub(super) backoff: Backoff,
    min: Duration,
    /// The mean of the next interval, if that is below `min`.
    fast: Duration,
}

impl PollSchedule {
    pub(super) fn new(min: Duration, max: Duration) -> Self {
        Self { backoff: Backoff::between(min, max), min, fast: min }
    }

    /// Shortens the next intervals, because the key changes holders between polls. They then
    /// double until they reach the configured minimum. The rate grows with the square of the time
    /// `waited`, so that the longest waiter is the most likely to find the key free.
    pub(super) fn speed_up(&mut self, waited: Duration) {
        let factor = MAX_SPEED_UP * waited.div_duration_f64(STARVING_AFTER).powi(2);
        self.fast = self.min.div_f64(factor.clamp(1.0, MAX_SPEED_UP)).max(TICK);
    }

    /// The next interval, for `random` in `0.0..1.0`. It is `at_least` that long, unless the holder's
    /// lease expires sooner, in `free_in`.
    pub(super) fn next_delay(
        &mut self,
        at_least: Duration,
        free_in: Option<Duration>,
        random: f64,
    ) -> Duration {
        let interval = if self.fast < self.min {
            let mean = self.fast;
            self.fast *= 2;
            mean.mul_f64(0.5 + random)
        } else {
            self.backoff.next_delay_with(random)
        };
        let interval = interval.max(at_least);
        match free_in {
            Some(free_in) if free_in < interval => free_in + TICK + EXPIRY_JITTER.mul_f64(random),
            _ => interval,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    proptest! {
        #[test]
        fn a_waiter_polls_soon_after_an_expiry(free_in in 0_u64..100, random in 0.0_f64..1.0) {
            let delay = PollSchedule::new(MS(100), MS(500)).next_delay(MS(15_000), Some(MS(free_in)), random);
            prop_assert!(delay > MS(free_in) && delay <= MS(free_in + 9));
        }
    }

    #[test]
    fn fast_polling_returns_to_the_configured_intervals() {
        let delays_after = |waited| {
            let mut schedule = PollSchedule::new(MS(100), MS(500));
            schedule.speed_up(MS(waited));
            [(); 6].map(|()| schedule.next_delay(Duration::ZERO, None, 0.5).as_millis())
        };
        assert_eq!(delays_after(10_000), [5, 10, 20, 40, 80, 125]);
        assert_eq!(delays_after(225)[..4], [20, 40, 80, 125]);
        assert_eq!(delays_after(0)[0], 125);
    }
}
