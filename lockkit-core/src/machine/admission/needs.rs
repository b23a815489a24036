//! The latency that a client's callers can afford.

use std::time::Duration;

use super::measurements::PERIOD;
use super::{Demand, Priority};
use crate::types::BootInstant;

/// A latency above the TTL divided by this leaves a renewal no time for a second try.
const LATENCIES_PER_TTL: u32 = 6;

/// About this many of the latest acquires make up the average timeout.
const AVERAGED_TIMEOUTS: u32 = 16;

/// A longer timeout counts as this one, so that a caller without a limit does not dominate the average.
const MAX_TIMEOUT: Duration = PERIOD.saturating_mul(2);

/// The tolerance is at most `max_latency`, and the timeout, divided by these.
const TOLERANCES_PER_MAX_LATENCY: u32 = 10;
const TOLERANCES_PER_TIMEOUT: u32 = 4;

/// A shorter wait could be due to a busy processor.
const MIN_TOLERANCE: Duration = Duration::from_millis(25);

/// A longer wait would cause copies.
const MAX_TOLERANCE: Duration = Duration::from_millis(500);

const NOISE_PER_TOLERANCE: u32 = 4;

#[derive(Debug, Clone, Copy)]
pub(super) struct Needs {
    /// The average of the callers' timeouts, so that a single caller has little effect.
    pub(super) average_timeout: Duration,
    /// The same, but at most `max_latency`.
    pub(super) timeout: Duration,
    /// A higher latency would endanger the claim with the shortest TTL, whose lease lasts `until` then.
    pub(super) max_latency: Duration,
    until: BootInstant,
    /// How long a request may wait behind others in the store.
    pub(super) tolerance: Duration,
    /// A shorter delay is no evidence of anything.
    pub(super) noise: Duration,
}

impl Needs {
    pub(super) fn new() -> Self {
        Self::derive(PERIOD, PERIOD, BootInstant::from_nanos(0))
    }

    fn derive(average_timeout: Duration, max_latency: Duration, until: BootInstant) -> Self {
        let timeout = average_timeout.min(max_latency);
        let tolerance = (max_latency / TOLERANCES_PER_MAX_LATENCY)
            .min(timeout / TOLERANCES_PER_TIMEOUT)
            .clamp(MIN_TOLERANCE, MAX_TOLERANCE);
        let noise = tolerance / NOISE_PER_TOLERANCE;
        Self { average_timeout, timeout, max_latency, until, tolerance, noise }
    }

    /// The needs of one of a request's `round_trips`. They share its limits. A renewal takes only one
    /// round trip, so each may use all of `max_latency` if the callers can afford that.
    pub(super) fn for_one_of(&self, round_trips: u32) -> Self {
        let average_timeout = self.average_timeout / round_trips;
        let timeout = average_timeout.min(self.max_latency);
        Self {
            average_timeout,
            timeout,
            max_latency: (self.max_latency / round_trips).max(timeout),
            tolerance: self.tolerance / round_trips,
            noise: self.noise / round_trips,
            ..*self
        }
    }

    /// A timeout below this many round `trips` at the store's `distance` does not count, because no window
    /// could meet it.
    pub(super) fn update(
        &mut self,
        now: BootInstant,
        demand: &Demand,
        distance: Duration,
        trips: u32,
    ) {
        let previous = (self.timeout, self.max_latency);
        let max_latency = demand.ttl / LATENCIES_PER_TTL;
        if max_latency <= self.max_latency || now >= self.until {
            self.max_latency = max_latency;
            self.until = now + demand.ttl;
        }
        if demand.rank.priority == Priority::Acquire {
            let timeout = demand.finish_by.since(now).min(MAX_TIMEOUT);
            if timeout >= distance.saturating_mul(trips) {
                let sum = self.average_timeout * (AVERAGED_TIMEOUTS - 1) + timeout;
                self.average_timeout = sum / AVERAGED_TIMEOUTS;
            }
        }
        if (self.average_timeout.min(self.max_latency), self.max_latency) != previous {
            *self = Self::derive(self.average_timeout, self.max_latency, self.until);
        }
    }
}
