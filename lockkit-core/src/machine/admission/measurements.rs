//! What the responses show about the store: its rate, and its *distance*, which is its latency
//! without a queue.
//!
//! The distance is measured while the client is nearly idle, and a faster response lowers it. Under
//! load it is inferred, from a latency that the requests ahead cannot explain. That can be wrong,
//! for example after a stall, so an overload or a timeout restores the measured distance.

use std::time::Duration;

use super::needs::Needs;
use crate::types::BootInstant;

/// How long the store's rate and an overload are remembered.
pub(super) const PERIOD: Duration = Duration::from_secs(5);

/// A store that is in full use may need this multiple of its distance, because a request can wait
/// for the batch before it.
const BUSY_FACTOR: u32 = 2;

/// A queue explains a latency up to this multiple of the time that the store needs for it.
const QUEUE_MARGIN: f64 = 2.0;

/// By chance, a request can have this many fewer requests ahead of it than the others.
const QUEUE_SCATTER: f64 = 4.0;

/// A request that was answered or has failed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    /// That of one round trip, if the backend has counted them.
    pub(super) latency: Duration,
    pub(super) is_answered: bool,
    /// How many other requests were in flight when it was sent, and how many are now.
    pub(super) ahead: u32,
    pub(super) backlog: u32,
    /// How many requests of its priority were answered since it was sent.
    pub(super) served: u32,
    /// The latency of the latest response when it was sent.
    pub(super) previous_latency: Duration,
}

impl Sample {
    /// How many requests the store has answered per second during this one.
    pub(super) fn rate(self) -> f64 {
        f64::from(self.served) / self.latency.as_secs_f64()
    }

    /// Whether a store that answers `rate` requests per second would have served those ahead much sooner.
    pub(super) fn is_unexplained_at(self, rate: f64) -> bool {
        let queue = f64::from(self.ahead) + QUEUE_SCATTER;
        self.is_answered && self.latency.as_secs_f64() * rate > queue * QUEUE_MARGIN
    }

    /// How many requests the store serves within `target`. By Little's law, the latency of a busy
    /// store is proportional to the requests in flight.
    pub(super) fn served_within(self, target: Duration, max_growth: f64) -> f64 {
        f64::from(self.served) * target.div_duration_f64(self.latency).min(max_growth)
    }
}

#[derive(Debug)]
pub(super) struct Measurements {
    pub(super) distance: Duration,
    measured_distance: Duration,
    pub(super) latest_latency: Duration,
    /// About how many requests were answered in the [`PERIOD`] before `sampled_at`.
    responses: f64,
    pub(super) sampled_at: BootInstant,
}

impl Measurements {
    pub(super) const NONE: Self = Self {
        distance: Duration::ZERO,
        measured_distance: Duration::ZERO,
        latest_latency: Duration::ZERO,
        responses: 0.0,
        sampled_at: BootInstant::from_nanos(0),
    };

    /// A client with fewer than `few` other requests in flight counts as idle.
    pub(super) fn record(&mut self, now: BootInstant, sample: Sample, few: u32, needs: &Needs) {
        // A long silence shows nothing about the rate, because a store that has a queue keeps responding.
        let silence = now.since(self.sampled_at);
        self.responses *= 1.0 - silence.min(needs.tolerance).div_duration_f64(PERIOD);
        self.sampled_at = now;
        if !sample.is_answered {
            return;
        }

        // Later requests can delay this one too, by joining its batch or preceding its next round trip.
        let was_idle = sample.ahead.max(sample.backlog) < few;
        if was_idle || self.responses == 0.0 || sample.latency < self.measured_distance {
            self.measured_distance = sample.latency;
            self.distance = sample.latency;
        }
        self.distance = self.distance.min(sample.latency);
        self.latest_latency = sample.latency;
        self.responses += 1.0;
    }

    /// Whether the latency has risen from one response to the next by more than a queue could, which
    /// grows gradually. Call it before [`record`](Self::record).
    pub(super) fn is_jump(&self, sample: Sample, needs: &Needs) -> bool {
        sample.latency > self.latest_latency + needs.noise
            && sample.is_unexplained_at(self.responses / PERIOD.as_secs_f64())
    }

    pub(super) fn restore_measured_distance(&mut self) {
        self.distance = self.measured_distance;
    }

    /// How many requests the store answers within `time` at its recent rate, but in one [`PERIOD`] at most.
    pub(super) fn capacity(&self, time: Duration) -> f64 {
        self.responses * time.min(PERIOD).div_duration_f64(PERIOD)
    }

    /// The latency of a store that is in full use, but has no queue.
    pub(super) fn busy_latency(&self) -> Duration {
        self.distance * BUSY_FACTOR
    }
}
