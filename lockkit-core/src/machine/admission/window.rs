//! Decides how many requests may be in flight.
//!
//! 1. A response is *slow* if it takes over twice as long as the store's
//!    [distance](super::measurements), or has waited long enough to endanger a lease.
//! 2. The store is *overloaded* if a response is slow while more requests are in flight than the store can
//!    answer in time at its recent rate.
//! 3. An overload is *suspected* if the latency has crept well above the normal one. The window then shrinks
//!    to find the cause. If the latency falls, the store is overloaded. If only the rate falls, the store has
//!    become more distant, and the suspicion ends.
//! 4. Without an overload, each response can only enlarge the window.
//! 5. During an overload, it holds as many requests as the store answers within a *target* latency, which
//!    allows for a short queue and stays within the callers' average timeout.
//! 6. An overload is *critical* once a request has waited for most of that timeout or for longer than leases
//!    allow, which happens if many clients share it. The target is then at most half the timeout, it endangers
//!    no lease, and the window may shrink to one request.
//! 7. The overload ends when no response has been slow and no request has waited for five seconds.
//!
//! Slowness alone is no overload, because a longer round trip or a stall leaves the store's rate as it was.
//!
//! Timeouts come too late: by then, several clients have queued enough to delay a renewal beyond its lease.

use std::time::Duration;

use super::measurements::{Measurements, PERIOD, Sample};
use super::needs::Needs;
use crate::types::BootInstant;

/// The size at the start, and the smallest one while the store responds and is not overloaded.
pub(super) const INITIAL: u32 = 256;
/// The smallest size while the store is silent. If a request takes several round trips, the first slow
/// response arrives late.
const MIN_WHILE_SILENT: u32 = 64;
const MIN_WHILE_OVERLOADED: u32 = 4;
const MIN_WHILE_CRITICAL: u32 = 1;
const MAX: u32 = 8192;

/// So few requests in flight overload no store.
const LIGHT_LOAD: u32 = 8;

/// A client with fewer other requests in flight is idle. A light load counts as idle only while the
/// latency is steady, or many clients would each take their growing common queue for distance.
const IDLE_LOAD: u32 = 2;
/// A small window and its probes must count as idle, or a longer round trip would never be measured.
const IDLE_LOAD_OF_SMALL_WINDOW: u32 = 16;

/// The probes count as served, so responses that are only a little late keep a window near this size.
const SMALL_WINDOW: u32 = 6;

/// How long an overload stays critical after a request has last waited in the store.
const CRITICAL_PERIOD: Duration = Duration::from_secs(10);

/// The factors by which one response can enlarge the window beyond the load that it has seen served.
const MAX_GROWTH: f64 = 4.0;
const MAX_GROWTH_WHILE_OVERLOADED: f64 = 2.0;

/// A share of a time.
#[derive(Clone, Copy)]
struct Ratio(u32, u32);

impl Ratio {
    fn of(self, time: Duration) -> Duration {
        time * self.0 / self.1
    }
}

/// Of the distance: a response that takes longer has waited in the store.
const WAITED: Ratio = Ratio(5, 4);
/// Of the highest latency that leases allow: a response that takes longer is slow at any distance.
const ENDANGERS_LEASE: Ratio = Ratio(3, 4);
/// Of the timeout: a request that takes longer has run out of time, or nearly.
const OUT_OF_TIME: Ratio = Ratio(7, 8);
/// Of the timeout: a request that has waited for longer makes an overload critical.
const CRITICAL_WAIT: Ratio = Ratio(2, 3);
/// Of the timeout: the highest target of a critical overload.
const CRITICAL_TARGET: Ratio = Ratio(1, 2);
/// Of the normal latency: a higher one raises a suspicion.
const SUSPICIOUS: Ratio = Ratio(3, 2);
/// Of the target: the one that tests a suspicion. It is so low that one round trip gives a clear result.
const TRIAL_TARGET: Ratio = Ratio(1, 2);
/// Of the normal latency: a store that has not responded for longer is silent.
const SILENT: Ratio = Ratio(1, 2);

#[derive(Debug, Clone, Copy)]
enum Load {
    Normal,
    /// The store answered this many requests per second when the suspicion arose.
    Suspected {
        rate: f64,
    },
    Overloaded,
}

#[derive(Debug)]
pub(super) struct Window {
    size: f64,
    store: Measurements,
    /// The load is normal again from `limited_until`.
    load: Load,
    limited_until: BootInstant,
    critical_until: BootInstant,
}

impl Window {
    pub(super) const NEW: Self = Self {
        size: 0.0,
        store: Measurements::NONE,
        load: Load::Normal,
        limited_until: BootInstant::from_nanos(0),
        critical_until: BootInstant::from_nanos(0),
    };

    /// Whether a request may join those `in_flight`, of which the `oldest` was sent at that time.
    pub(super) fn has_room(
        &self,
        now: BootInstant,
        in_flight: u32,
        oldest: BootInstant,
        needs: &Needs,
    ) -> bool {
        if in_flight < MAX && f64::from(in_flight) < self.size {
            return true;
        }
        if self.is_limited(now) {
            return in_flight < self.min_while_limited(now);
        }
        let silence = now.since(oldest.max(self.store.sampled_at));
        in_flight < MIN_WHILE_SILENT
            || (in_flight < INITIAL && silence <= SILENT.of(self.normal_latency(needs)))
    }

    /// Whether a request of this many round `trips` would come too late, and only take capacity from others.
    pub(super) fn is_futile(&self, now: BootInstant, trips: u32, finish_by: BootInstant) -> bool {
        self.is_limited(now) && now + self.store.latest_latency.saturating_mul(trips) > finish_by
    }

    pub(super) fn latest_latency(&self) -> Duration {
        self.store.latest_latency
    }

    pub(super) fn distance(&self) -> Duration {
        self.store.distance
    }

    /// The latency of a store that is in full use, but has only a short queue.
    fn normal_latency(&self, needs: &Needs) -> Duration {
        self.normal_latency_of(1, needs)
    }

    /// The same, for a request of this many round `trips`.
    pub(super) fn normal_latency_of(&self, trips: u32, needs: &Needs) -> Duration {
        self.store.busy_latency().saturating_mul(trips) + needs.tolerance
    }

    /// Rule 7.
    pub(super) fn prolong_overload(&mut self, now: BootInstant) {
        if self.is_limited(now) {
            self.limited_until = now + PERIOD;
        }
    }

    /// Adjusts the size, and returns whether the request was delayed by an overload.
    pub(super) fn update(&mut self, now: BootInstant, sample: Sample, needs: &Needs) -> bool {
        if !self.is_limited(now) {
            self.load = Load::Normal;
        }
        self.measure(now, sample, needs);
        if self.is_slow(sample, needs) && sample.backlog > LIGHT_LOAD {
            self.detect_overload(now, sample, needs);
        }
        if !self.is_limited(now) {
            self.grow(sample, needs);
            return false;
        }
        self.detect_critical_overload(now, sample, needs);
        self.approach_target(now, sample, needs)
    }

    fn measure(&mut self, now: BootInstant, sample: Sample, needs: &Needs) {
        let is_more_distant = match self.load {
            Load::Normal => self.store.is_jump(sample, needs),
            Load::Suspected { rate } => sample.is_unexplained_at(rate),
            Load::Overloaded => false,
        };
        self.store.record(now, sample, self.idle_load(now, sample, needs), needs);
        if is_more_distant {
            self.store.distance = sample.latency;
            self.load = Load::Normal;
            self.limited_until = now;
        } else if !sample.is_answered && is_out_of_time(sample, needs) {
            self.store.restore_measured_distance();
        }
    }

    /// With fewer other requests than this in flight, the latency of `sample` counts as the distance.
    fn idle_load(&self, now: BootInstant, sample: Sample, needs: &Needs) -> u32 {
        if !self.is_limited(now) {
            let is_steady = sample.latency <= sample.previous_latency;
            return if is_steady { LIGHT_LOAD } else { IDLE_LOAD };
        }
        // Once the target is high, measuring the queues of other clients would only end a critical overload.
        let has_low_target = self.normal_latency(needs) < max_critical_target(needs);
        // Testing a suspicion makes the window small while the client's own queue is still there.
        let may_be_stuck = has_low_target && matches!(self.load, Load::Overloaded);
        let small = if may_be_stuck { SMALL_WINDOW } else { self.min_while_limited(now) };
        if self.size < small.into() { IDLE_LOAD_OF_SMALL_WINDOW } else { IDLE_LOAD }
    }

    /// Rule 1.
    fn is_slow(&self, sample: Sample, needs: &Needs) -> bool {
        if !self.has_waited(sample) {
            return false;
        }
        sample.latency > self.store.busy_latency() + needs.noise
            || sample.latency > ENDANGERS_LEASE.of(needs.max_latency)
    }

    /// Rules 2 and 3, after a slow response.
    fn detect_overload(&mut self, now: BootInstant, sample: Sample, needs: &Needs) {
        let has_excess = f64::from(sample.backlog) > self.capacity(sample, needs);
        let is_suspicious = sample.latency > SUSPICIOUS.of(self.normal_latency(needs));
        if has_excess {
            self.load = Load::Overloaded;
        } else if is_suspicious && !self.is_limited(now) {
            self.load = Load::Suspected { rate: sample.rate() };
        } else {
            return;
        }
        self.limited_until = now + PERIOD;
        self.store.restore_measured_distance();
    }

    /// Rule 4.
    fn grow(&mut self, sample: Sample, needs: &Needs) {
        let served = sample.served_within(needs.max_latency, MAX_GROWTH);
        self.size = self.size.max(served).max(self.capacity(sample, needs));
    }

    /// Rule 5. Returns whether the request was delayed.
    fn approach_target(&mut self, now: BootInstant, sample: Sample, needs: &Needs) -> bool {
        // The queues of other clients count towards the distance, so without a bound, clients would
        // keep raising each other's targets.
        let mut target = self.normal_latency(needs).min(needs.timeout);
        if self.is_critical(now) {
            target = target.min(max_critical_target(needs));
        }
        if sample.is_answered && sample.latency <= target {
            self.load = Load::Overloaded;
        }
        if matches!(self.load, Load::Suspected { .. }) {
            target = TRIAL_TARGET.of(target);
        }

        let size = sample.served_within(target, MAX_GROWTH_WHILE_OVERLOADED);
        if !self.is_slow(sample, needs) && sample.latency <= target {
            self.size = self.size.max(size);
            // A critical target allows a queue that is long enough to cause copies.
            return self.is_critical(now);
        }
        self.size = size;
        self.prolong_overload(now);
        true
    }

    /// Rule 6. It stays critical while the store has a queue, or all clients would return at once.
    fn detect_critical_overload(&mut self, now: BootInstant, sample: Sample, needs: &Needs) {
        let begins =
            sample.latency > CRITICAL_WAIT.of(needs.average_timeout).min(needs.max_latency);
        let continues = self.is_critical(now) && sample.is_answered;
        if self.has_waited(sample) && (begins || continues) {
            self.critical_until = now + CRITICAL_PERIOD;
        }
    }

    /// How many requests the store can answer in time.
    fn capacity(&self, sample: Sample, needs: &Needs) -> f64 {
        let time = if is_out_of_time(sample, needs) { needs.timeout } else { needs.max_latency };
        self.store.capacity(time)
    }

    fn has_waited(&self, sample: Sample) -> bool {
        !sample.is_answered || sample.latency > WAITED.of(self.store.distance)
    }

    fn min_while_limited(&self, now: BootInstant) -> u32 {
        if self.is_critical(now) { MIN_WHILE_CRITICAL } else { MIN_WHILE_OVERLOADED }
    }

    /// Whether an overload is known or suspected.
    fn is_limited(&self, now: BootInstant) -> bool {
        now < self.limited_until
    }

    fn is_critical(&self, now: BootInstant) -> bool {
        now < self.critical_until
    }
}

fn max_critical_target(needs: &Needs) -> Duration {
    CRITICAL_TARGET.of(needs.average_timeout).min(ENDANGERS_LEASE.of(needs.max_latency))
}

fn is_out_of_time(sample: Sample, needs: &Needs) -> bool {
    sample.latency > OUT_OF_TIME.of(needs.timeout)
}
