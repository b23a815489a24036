//! Randomized delays, which keep clients from retrying in lockstep.

use std::time::Duration;

/// A sequence of random delays whose upper bound grows to a maximum.
#[derive(Debug, Clone)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    /// The upper bound of the next delay.
    upper: Duration,
    /// A fixed lower bound. Without it, the lower bound is half of `upper`.
    min: Option<Duration>,
}

impl Backoff {
    /// Exponential backoff. The upper bound starts at `first` and doubles up to `max`. Each delay
    /// is at least half of it.
    pub fn exponential(first: Duration, max: Duration) -> Self {
        let first = first.min(max);
        Self { first, max, upper: first, min: None }
    }

    /// Poll intervals. Each is at least `min`, and the upper bound grows by half up to `max`.
    pub fn between(min: Duration, max: Duration) -> Self {
        Self { min: Some(min), ..Self::exponential(min.saturating_add(min / 2), max) }
    }

    /// Returns the next delay.
    pub fn next_delay(&mut self) -> Duration {
        self.next_delay_with(fastrand::f64())
    }

    /// Returns the next delay for a given `random` number in `0.0..1.0`.
    pub(crate) fn next_delay_with(&mut self, random: f64) -> Duration {
        let upper = self.upper;
        let (lower, growth) = self.min.map_or((upper / 2, upper), |min| (min, upper / 2));
        self.upper = upper.saturating_add(growth).min(self.max);
        lower.saturating_add(upper.saturating_sub(lower).mul_f64(random))
    }

    /// Restarts the sequence, for example after a success.
    pub fn reset(&mut self) {
        self.upper = self.first;
    }
}

/// Returns a random delay between 50 % and 150 % of `mean`.
pub fn jitter(mean: Duration) -> Duration {
    (mean / 2).saturating_add(mean.mul_f64(fastrand::f64()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    fn delays(backoff: &mut Backoff, random: f64) -> [u128; 5] {
        backoff.reset();
        [(); 5].map(|()| backoff.next_delay_with(random).as_millis())
    }

    #[test]
    fn poll_intervals_keep_their_lower_bound() {
        let mut backoff = Backoff::between(MS(100), MS(500));
        assert_eq!(delays(&mut backoff, 1.0), [150, 225, 337, 500, 500]);
        assert_eq!(delays(&mut backoff, 0.0), [100; 5]);
    }

    #[test]
    fn exponential_delays_double_up_to_the_maximum() {
        let mut backoff = Backoff::exponential(MS(100), MS(500));
        assert_eq!(delays(&mut backoff, 1.0), [100, 200, 400, 500, 500]);
        assert_eq!(delays(&mut backoff, 0.0), [50, 100, 200, 250, 250]);
    }
}
