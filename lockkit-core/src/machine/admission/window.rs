//! Decides how many requests may be in flight.
//!
//! 1. A response is *slow* if it takes over twice as long as those to a nearly idle client, or has waited
//!    long enough to endanger a lease.
//! 2. The store is *overloaded* if a response is slow while more requests are in flight than the store can
//!    answer in time at its recent rate.
//! 3. Without an overload, each response can only enlarge the window.
//! 4. During an overload, it holds as many requests as the store answers within a *target* latency, which
//!    allows for a short queue and stays within the callers' average timeout.
//! 5. The overload ends when no response has been slow and no request has waited for five seconds.
//!
//! Slowness alone is no overload, because a longer round trip or a stall leaves the store's rate as it was.
//!
//! Timeouts come too late: by then, several clients have queued enough to delay a renewal beyond its lease.

use std::time::Duration;

use super::{Demand, Priority};
use crate::types::BootInstant;

/// The size at the start, and the smallest one while the store responds and is not overloaded.
pub(super) const INITIAL: u32 = 256;
const MIN: u32 = 8;
const MAX: u32 = 8192;

/// How long the store's rate and an overload are remembered.
pub(super) const PERIOD: Duration = Duration::from_secs(5);

/// What the callers can afford.
#[derive(Debug, Clone, Copy)]
pub(super) struct Needs {
    /// The average of their timeouts, so that a single caller has little effect.
    timeout: Duration,
    /// A higher latency would endanger the claim with the shortest TTL, whose lease lasts `until` then.
    pub(super) max_latency: Duration,
    until: BootInstant,
}

impl Needs {
    pub(super) const NONE: Self =
        Self { timeout: PERIOD, max_latency: PERIOD, until: BootInstant::from_nanos(0) };

    pub(super) fn update(&mut self, now: BootInstant, demand: &Demand) {
        let max_latency = demand.ttl / 6;
        if max_latency <= self.max_latency || now >= self.until {
            self.max_latency = max_latency;
            self.until = now + demand.ttl;
        }
        if demand.rank.priority == Priority::Acquire {
            let timeout = demand.finish_by.since(now).min(PERIOD * 2);
            self.timeout = ((self.timeout * 15 + timeout) / 16).min(self.max_latency);
        }
    }

    /// How long a request may wait behind others in the store. A shorter wait could be due to a busy
    /// processor, and a longer one would cause copies.
    fn tolerance(self) -> Duration {
        (self.max_latency / 10).clamp(Duration::from_millis(25), Duration::from_millis(500))
    }
}

/// A request that was answered or has failed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    pub(super) latency: Duration,
    pub(super) is_answered: bool,
    /// How many other requests were in flight when it was sent, and how many are now.
    pub(super) ahead: u32,
    pub(super) backlog: u32,
    /// How many requests of its priority were answered since it was sent.
    pub(super) served: u32,
}

#[derive(Debug)]
pub(super) struct Window {
    size: f64,
    /// The latency of the latest request that had few others around it, or of a faster one since.
    idle_latency: Duration,
    /// About how many requests were answered in the [`PERIOD`] before `sampled_at`.
    responses: f64,
    sampled_at: BootInstant,
    overloaded_until: BootInstant,
    /// Until when the target is at most half the timeout, because a request has waited for most of it.
    halved_until: BootInstant,
}

impl Window {
    pub(super) const NEW: Self = Self {
        size: 0.0,
        idle_latency: Duration::ZERO,
        responses: 0.0,
        sampled_at: BootInstant::from_nanos(0),
        overloaded_until: BootInstant::from_nanos(0),
        halved_until: BootInstant::from_nanos(0),
    };

    /// Whether a request may join those `in_flight`, of which the `oldest` was sent at that time.
    pub(super) fn has_room(
        &self,
        now: BootInstant,
        in_flight: u32,
        oldest: BootInstant,
        needs: Needs,
    ) -> bool {
        let least = if self.is_overloaded(now) {
            MIN
        } else if now.since(oldest.max(self.sampled_at)) > self.normal_latency(needs) / 2 {
            // If a request takes several round trips, the first slow response arrives late.
            INITIAL / 4
        } else {
            INITIAL
        };
        in_flight < least || (in_flight < MAX && f64::from(in_flight) < self.size)
    }

    /// The latency of a store that is in full use, but has only a short queue.
    pub(super) fn normal_latency(&self, needs: Needs) -> Duration {
        self.idle_latency * 2 + needs.tolerance()
    }

    pub(super) fn prolong_overload(&mut self, now: BootInstant) {
        if self.is_overloaded(now) {
            self.overloaded_until = now + PERIOD;
        }
    }

    /// Adjusts the size, and returns whether the request was delayed by an overload.
    pub(super) fn update(&mut self, now: BootInstant, sample: Sample, needs: Needs) -> bool {
        self.measure(now, sample, needs);
        let is_out_of_time = sample.latency > needs.timeout * 7 / 8;
        let period = if is_out_of_time { needs.timeout } else { needs.max_latency };
        let capacity = self.responses * period.min(PERIOD).div_duration_f64(PERIOD);
        let has_excess = sample.backlog > MIN && f64::from(sample.backlog) > capacity;
        let slow_after = self.idle_latency * 2 + needs.tolerance() / 4;
        let has_waited = !sample.is_answered || sample.latency > self.idle_latency * 5 / 4;
        let is_slow = has_waited && sample.latency > slow_after.min(needs.max_latency * 3 / 4);
        if is_slow && has_excess {
            self.overloaded_until = now + PERIOD;
        }

        // By Little's law, the latency of a busy store is proportional to the requests in flight.
        let served_within = |target: Duration, max_growth: f64| {
            f64::from(sample.served) * target.div_duration_f64(sample.latency).min(max_growth)
        };
        if !self.is_overloaded(now) {
            self.size = self.size.max(served_within(needs.max_latency, 4.0)).max(capacity);
            return false;
        }
        // The queues of other clients count towards the idle latency, so without a bound, clients would
        // keep raising each other's targets.
        if has_waited && sample.latency > needs.timeout * 2 / 3 {
            self.halved_until = now + PERIOD * 4;
        }
        let bound = if now < self.halved_until { needs.timeout / 2 } else { needs.timeout };
        let target = self.normal_latency(needs).min(bound);
        if !is_slow && sample.latency <= target {
            self.size = self.size.max(served_within(target, 2.0));
            return false;
        }
        self.size = served_within(target, 2.0);
        self.prolong_overload(now);
        true
    }

    fn is_overloaded(&self, now: BootInstant) -> bool {
        now < self.overloaded_until
    }

    fn measure(&mut self, now: BootInstant, sample: Sample, needs: Needs) {
        // A long silence shows nothing about the rate, because a store that has a queue keeps responding.
        let silence = now.since(self.sampled_at);
        self.responses *= 1.0 - silence.min(needs.tolerance()).div_duration_f64(PERIOD);
        self.sampled_at = now;
        if !sample.is_answered {
            return;
        }

        // The smallest window and its probes must count as idle, or a longer round trip would never be measured.
        let few = if self.is_overloaded(now) && self.size < f64::from(MIN) { MIN * 2 } else { MIN };
        // Later requests can delay this one too, by joining its batch or preceding its next round trip.
        let was_idle = sample.ahead.max(sample.backlog) < few;
        if was_idle || self.responses == 0.0 || sample.latency < self.idle_latency {
            self.idle_latency = sample.latency;
        }
        self.responses += 1.0;
    }
}
