//! Estimates how many requests the store can serve promptly.
//!
//! A response shows that the store served some number of requests within its latency. By Little's
//! law, the store can then serve `requests * target / latency` within the *target* latency. The
//! target allows for the store's distance, which the responses to a nearly idle client show.
//!
//! Each priority has its own limit, because its requests have their own cost: an acquire may take
//! several round trips, and one batch serves dozens of releases. They share one store, though, so
//! a request that has had to wait there lowers all the limits.

use std::time::Duration;

use super::Priority;
use crate::types::BootInstant;

/// So few requests are no load, and they keep the estimate up to date.
const MIN: usize = 8;

/// The most requests that count as a light load: the minimum, and a few probes beyond it.
const LIGHT: usize = MIN + 4;

/// The limit while there has been no sign of overload.
pub(super) const INITIAL: usize = 256;

/// The limit while the store is silent. Several round trips can pass before the first late response.
const WHILE_SILENT: usize = 64;

const MAX: usize = 8192;

/// The factor by which the limit can exceed the load that the store has been seen to serve. The second
/// applies after a late response or a timeout, when one prompt response may only have found a gap in the queue.
const MAX_GROWTH: u8 = 4;
const MAX_GROWTH_WHEN_BEHIND: f64 = 1.5;

/// A shorter wait would mistake a busy processor for an overloaded store.
const MIN_TOLERANCE: Duration = Duration::from_millis(25);

/// A tolerance applies for this multiple of itself, which exceeds the interval between renewals.
const TOLERANCE_LIFETIME: u32 = 30;

/// After a timeout, the target stays lower for this multiple of its maximum: a minute by default.
const CAUTION_LIFETIME: u32 = 12;

/// What was in flight when a request was sent.
#[derive(Debug, Clone, Copy)]
pub(super) struct Load {
    priority: Priority,
    /// The requests of that priority, and those of all priorities. Both include itself.
    requests: usize,
    total: usize,
    /// Whether the client had too few requests in the store to delay this one.
    is_light: bool,
    /// How many requests had been sent, and how many of that priority had been answered.
    sent: usize,
    answered: usize,
}

#[derive(Debug)]
pub(super) struct Limit {
    /// For each priority.
    requests: [usize; 4],
    /// How many requests have been sent, and how many of each priority have been answered.
    sent: usize,
    answered: [usize; 4],
    /// The average latency under a light load, and that of all recent responses.
    unloaded: Option<Duration>,
    recent: Duration,
    /// The lowest [tolerance](super::Demand::tolerance) of the recent requests, and when it ends.
    tolerance: (Duration, BootInstant),
    /// The highest target. The load of other clients looks like distance, so without it, clients
    /// would keep raising each other's targets.
    max_target: Duration,
    /// Until when that is halved, because requests have timed out.
    cautious_until: Option<BootInstant>,
    /// When a request last had to wait, in the client or in the store.
    pressure_at: BootInstant,
    /// When the store last responded, and when it last responded late.
    response_at: BootInstant,
    late_response_at: BootInstant,
    /// Until when it counts as overloaded, because it has responded late under the client's load.
    overloaded_until: BootInstant,
    /// When a request last timed out, until one that was sent after that has been answered. The store
    /// may still be working on it.
    abandoned_at: Option<BootInstant>,
}

/// Moves `average` towards `sample`.
fn smooth(average: Duration, sample: Duration) -> Duration {
    average - average / 4 + sample / 4
}

impl Limit {
    pub(super) fn new(max_target: Duration) -> Self {
        let start = BootInstant::from_nanos(0);
        Self {
            requests: [INITIAL; 4],
            sent: 0,
            answered: [0; 4],
            unloaded: None,
            recent: Duration::ZERO,
            tolerance: (MIN_TOLERANCE, start),
            max_target: max_target.max(MIN_TOLERANCE),
            cautious_until: None,
            pressure_at: start,
            response_at: start,
            late_response_at: start,
            overloaded_until: start,
            abandoned_at: None,
        }
    }

    /// The limit of `priority`, given when its oldest request in flight was sent.
    pub(super) fn get(&self, now: BootInstant, priority: Priority, oldest: BootInstant) -> usize {
        let is_silent = now.since(oldest.max(self.response_at)) > self.target() / 2;
        if is_silent { self.at_least(priority) } else { self.while_responsive(priority) }
    }

    /// The limit of `priority` even if the store is silent.
    pub(super) fn at_least(&self, priority: Priority) -> usize {
        self.while_responsive(priority).min(WHILE_SILENT)
    }

    /// A release costs no more than an acquire, and no acquire is sent while a release waits. So
    /// when the limit of acquires recovers, that of releases recovers with it.
    fn while_responsive(&self, priority: Priority) -> usize {
        let limit = self.requests[priority as usize];
        if priority != Priority::Release {
            return limit;
        }
        limit.max(self.requests[Priority::Acquire as usize].min(INITIAL))
    }

    /// A response that takes longer is *late*.
    pub(super) fn target(&self) -> Duration {
        let limit =
            if self.cautious_until.is_some() { self.max_target / 2 } else { self.max_target };
        (self.distance() + self.tolerance.0).min(limit)
    }

    /// The latency that the store's distance explains. Some requests take several round trips.
    fn distance(&self) -> Duration {
        self.unloaded.unwrap_or_default().min(self.recent) * 2
    }

    /// The average latency of the recent responses.
    pub(super) fn latency(&self) -> Duration {
        self.recent
    }

    /// When a late response last showed that the store is behind, rather than unreachable.
    pub(super) fn late_response_at(&self) -> BootInstant {
        self.late_response_at
    }

    /// Whether a recent response has shown that the store works through a queue. One that is
    /// overloaded may not respond for a while, for example during a large batch.
    pub(super) fn has_queue(&self, now: BootInstant) -> bool {
        now < self.overloaded_until.max(self.late_response_at + self.target())
    }

    /// Records a request that is one of the `requests` of its priority in flight, among a `total`.
    pub(super) fn on_sent(&mut self, priority: Priority, requests: usize, total: usize) -> Load {
        self.sent = self.sent.wrapping_add(1);
        let is_light = total <= LIGHT && self.abandoned_at.is_none();
        let answered = self.answered[priority as usize];
        Load { priority, requests, total, is_light, sent: self.sent, answered }
    }

    /// Takes account of a new request, and forgets an overload that has ended.
    pub(super) fn on_demand(&mut self, now: BootInstant, tolerance: Duration) {
        let tolerance = tolerance.clamp(MIN_TOLERANCE, self.max_target);
        if tolerance <= self.tolerance.0 || now >= self.tolerance.1 {
            self.tolerance = (tolerance, now + tolerance * TOLERANCE_LIFETIME);
        }
        self.cautious_until.take_if(|until| now >= *until);
        if now.since(self.pressure_at) > self.max_target {
            self.requests = self.requests.map(|limit| limit.max(INITIAL));
        }
    }

    pub(super) fn on_pressure(&mut self, now: BootInstant) {
        self.pressure_at = now;
    }

    pub(super) fn on_response(&mut self, now: BootInstant, latency: Duration, load: Load) {
        self.recent = smooth(self.recent, latency);
        self.response_at = now;
        self.abandoned_at.take_if(|at| now - latency >= *at);
        // Later requests can delay it too, by joining its batch or by preceding its next round trip.
        let stayed_light = load.is_light && self.sent.wrapping_sub(load.sent) <= MIN * 2;
        if stayed_light || (load.is_light && self.unloaded.is_none()) {
            self.unloaded = Some(smooth(self.unloaded.unwrap_or(latency), latency));
        }
        let is_late = latency > self.target();
        if is_late {
            self.late_response_at = now;
            if !stayed_light {
                self.overloaded_until = now + self.max_target;
            }
        }
        // Only a response that has waited behind others shows what the store cannot do.
        let has_waited = is_late || latency > self.distance() + self.tolerance.0 / 4;
        let index = load.priority as usize;
        let limit = self.requests[index];
        self.answered[index] = self.answered[index].wrapping_add(1);
        // The request may have overtaken others, so only those that were answered can raise the limit.
        let served = self.answered[index].wrapping_sub(load.answered).min(load.requests);
        if served * usize::from(MAX_GROWTH) > limit {
            self.requests[index] = self.estimate(now, served, latency).max(limit);
        }
        if has_waited && !stayed_light {
            self.lower(now, load, latency);
        }
    }

    /// Handles a response that has overtaken earlier requests. New ones will not wait for those either.
    pub(super) fn on_overtaking(&mut self, latency: Duration) {
        self.recent = self.recent.min(latency);
    }

    /// Handles a request that failed after `waited`. Its response would have taken even longer.
    pub(super) fn on_failure(&mut self, now: BootInstant, waited: Duration, load: Load) {
        if waited > self.target().min(self.max_target / 2) && !load.is_light {
            self.cautious_until = Some(now + self.max_target * CAUTION_LIFETIME);
            self.abandoned_at = Some(now);
            self.lower(now, load, waited);
        }
    }

    /// Lowers the limits to what the store can serve if the requests of `load` took `latency`.
    fn lower(&mut self, now: BootInstant, load: Load, latency: Duration) {
        let of_total = self.estimate(now, load.total, latency);
        self.requests = self.requests.map(|limit| limit.min(of_total));
        let estimate = self.estimate(now, load.requests, latency);
        let limit = &mut self.requests[load.priority as usize];
        *limit = estimate.min(*limit);
        self.on_pressure(now);
    }

    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_precision_loss,
        clippy::cast_sign_loss,
        reason = "the numbers are small and positive"
    )]
    fn estimate(&self, now: BootInstant, requests: usize, latency: Duration) -> usize {
        let is_behind =
            self.cautious_until.is_some() || now.since(self.late_response_at) < self.max_target;
        let max_growth = if is_behind { MAX_GROWTH_WHEN_BEHIND } else { MAX_GROWTH.into() };
        let factor = self.target().div_duration_f64(latency).min(max_growth);
        ((requests as f64 * factor) as usize).clamp(MIN, MAX)
    }
}
