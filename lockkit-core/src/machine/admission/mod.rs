//! Decides which of a client's requests are sent, and when. Like the claim's state machine, the
//! policy is pure: it takes the time as an argument.
//!
//! - **The requests in flight are [limited](limit)** to what the store serves promptly. The others wait
//!   in a [`RequestQueue`], and none is sent while a more urgent one waits.
//! - **A renewal never waits.** A claim has at most one, so their number is already bounded. They hold
//!   back other requests only once they are late.
//! - **A retry, or a request that has had to wait, is not sent** if it can no longer finish in time.
//! - **Retries draw from a [budget]**, except those of renewals.
//! - **A stalled host or key does not use up the limit.** A request stops counting once a much later
//!   one has been answered. If no request is answered, a few are still sent, so that one can be.

mod budget;
mod limit;
mod queue;
#[cfg(test)]
mod simulation;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use self::budget::RetryBudget;
use self::limit::{Limit, Load};
pub use self::queue::{Priority, Rank, RequestQueue};
use crate::types::{BootInstant, Error};

/// The shortest interval at which requests are sent beyond the limit.
const MIN_PROBE_INTERVAL: Duration = Duration::from_millis(50);

/// A request that is due.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Demand {
    pub(crate) rank: Rank,
    /// Whether it repeats a request that failed.
    pub(crate) is_retry: bool,
    /// Whether a retry may wait for the budget.
    pub(crate) can_wait: bool,
    /// After this time, its response is of no use.
    pub(crate) finish_by: BootInstant,
    /// How long the claim's requests can wait behind others in the store without harm.
    pub(crate) tolerance: Duration,
}

/// Identifies a request that has been [offered](Policy::offer).
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestId {
    number: u64,
    pub(crate) priority: Priority,
    is_retry: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Decision {
    Send,
    /// The request can no longer finish in time.
    Discard,
}

/// How a request ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    Answered,
    /// The store was unavailable, or did not respond.
    Failed,
    /// The backend had the result without asking the store.
    Local,
    /// It was withdrawn before it was sent.
    Cancelled,
}

/// The cause that a caller gets if its request was not sent.
pub(crate) fn not_sent() -> Error {
    Error::unavailable(
        "the request was not sent, because the store cannot keep up with this client's requests",
    )
}

/// The admission state of one client. Each waiting request has a `T`, with which the driver tells
/// its owner of the decision.
#[derive(Debug)]
pub(crate) struct Policy<T> {
    last_number: u64,
    /// For each priority, the requests in flight that have not been overtaken, in the order of sending.
    in_flight: [VecDeque<InFlight>; 4],
    /// The others. They do not count against the limit, but they may still be delaying new requests.
    overtaken: BTreeSet<u64>,
    /// A request that has waited gets a new number when it is sent.
    renumbered: BTreeMap<u64, u64>,
    queue: RequestQueue<(Demand, T)>,
    /// The retries that wait for the budget, before they join the queue.
    retries: BTreeMap<(Priority, u64), (Demand, T)>,
    /// The retry that `offer` has just refused.
    discarded: Option<T>,
    limit: Limit,
    budget: RetryBudget,
    /// When a request other than a renewal was last sent.
    sent_at: BootInstant,
}

#[derive(Debug, Clone, Copy)]
struct InFlight {
    number: u64,
    sent: BootInstant,
    load: Load,
}

impl<T> Policy<T> {
    /// `max_latency` is the most that the client's load may make of the store's latency.
    pub(crate) fn new(max_latency: Duration) -> Self {
        Self {
            last_number: 0,
            in_flight: Default::default(),
            overtaken: BTreeSet::new(),
            renumbered: BTreeMap::new(),
            queue: RequestQueue::default(),
            retries: BTreeMap::new(),
            discarded: None,
            limit: Limit::new(max_latency),
            budget: RetryBudget::new(),
            sent_at: BootInstant::from_nanos(0),
        }
    }

    /// Admits a request at once, or else calls `waiter` and later returns its result from
    /// [`next_decision`](Self::next_decision). Either way, the driver must call [`end`](Self::end).
    pub(crate) fn offer(
        &mut self,
        now: BootInstant,
        demand: Demand,
        waiter: impl FnOnce() -> T,
    ) -> RequestId {
        let number = self.take_number();
        let priority = demand.rank.priority;
        let is_retry = demand.is_retry && priority != Priority::Renewal;
        self.limit.on_demand(now, demand.tolerance);
        let is_futile = is_retry && !self.can_finish(now, &demand);
        let is_refused =
            is_retry && !is_futile && !(self.retries.is_empty() && self.budget.withdraw(now));
        if is_futile || (is_refused && !demand.can_wait) {
            self.discarded = Some(waiter());
        } else if is_refused {
            self.retries.insert((priority, number), (demand, waiter()));
        } else if self.is_next(priority) && self.has_room(now, priority) {
            self.queue.record_pass(priority);
            self.record_sent(now, number, demand);
        } else {
            self.queue.push(number, demand.rank, (demand, waiter()));
        }
        RequestId { number, priority, is_retry }
    }

    /// Returns a waiting request that has been decided. Call it after every change and at
    /// [`next_timeout`](Self::next_timeout), until it returns `None`.
    pub(crate) fn next_decision(&mut self, now: BootInstant) -> Option<(T, Decision)> {
        if let Some(waiter) = self.discarded.take() {
            return Some((waiter, Decision::Discard));
        }
        while let Some((&(_, number), (demand, _))) = self.retries.first_key_value() {
            if !self.can_finish(now, demand) {
                return self
                    .retries
                    .pop_first()
                    .map(|(_, (_, waiter))| (waiter, Decision::Discard));
            }
            if !self.budget.withdraw(now) {
                break;
            }
            let (_, retry) = self.retries.pop_first()?;
            self.queue.push(number, retry.0.rank, retry);
        }
        if self.queue.is_empty() {
            return None;
        }
        self.limit.on_pressure(now);
        // With less time, a request would be overdue and get copies before its response arrived.
        let ample = now + self.limit.latency().max(self.limit.target()) * 4;
        self.queue.skip_oldest_while(|(demand, _)| demand.finish_by < ample);
        let mut next = self.queue.peek()?;
        let is_probe = !self.has_room(now, next.1) && !self.queue.is_oldest_due();
        if is_probe {
            if now < self.probe_at() {
                return None;
            }
            // The most urgent requests may all be for a stalled host.
            next = self.queue.peek_newest()?;
        }
        let (number, _, (demand, _)) = next;
        // A probe may overtake the requests whose latency is known.
        let may_overtake = is_probe && now + self.limit.target() * 2 < demand.finish_by;
        if !may_overtake && !self.can_finish(now, demand) {
            return self.queue.remove(number).map(|(_, waiter)| (waiter, Decision::Discard));
        }
        let (demand, waiter) = self.queue.take(number)?;
        let new_number = self.take_number();
        self.renumbered.insert(number, new_number);
        self.record_sent(now, new_number, demand);
        Some((waiter, Decision::Send))
    }

    /// When [`next_decision`](Self::next_decision) may have a result although nothing has changed.
    pub(crate) fn next_timeout(&self, now: BootInstant) -> Option<BootInstant> {
        if !self.queue.is_empty() {
            return Some(self.probe_at());
        }
        (!self.retries.is_empty()).then(|| now + MIN_PROBE_INTERVAL)
    }

    /// Removes a request, whether it is waiting, discarded or in flight.
    pub(crate) fn end(&mut self, now: BootInstant, id: RequestId, ending: Ending) {
        if id.is_retry && matches!(ending, Ending::Answered | Ending::Local) {
            self.budget.on_answered_retry(now);
        }
        let number = self.renumbered.remove(&id.number).unwrap_or(id.number);
        let requests = &mut self.in_flight[id.priority as usize];
        let index = requests.binary_search_by_key(&number, |request| request.number);
        let Some(InFlight { sent, load, .. }) = index.ok().and_then(|index| requests.remove(index))
        else {
            self.overtaken.remove(&number);
            self.queue.remove(id.number);
            self.retries.remove(&(id.priority, id.number));
            return;
        };
        let latency = now.since(sent);
        match ending {
            Ending::Answered => self.limit.on_response(now, latency, load),
            Ending::Failed => return self.limit.on_failure(now, latency, load),
            Ending::Local | Ending::Cancelled => return,
        }
        let overtaken_before = sent - self.limit.target();
        // A backend may serve urgent requests first, so less urgent ones have not been overtaken.
        for requests in &mut self.in_flight[..=id.priority as usize] {
            while requests.front().is_some_and(|request| request.sent < overtaken_before) {
                self.overtaken.extend(requests.pop_front().map(|request| request.number));
                self.limit.on_overtaking(latency);
            }
        }
    }

    /// Draws a copy of a request, or a retry that cannot wait, from the budget. Returns `false` if
    /// it must not be sent. A repeat would only add to the queue of a store that is behind.
    pub(crate) fn allows_repeat(&mut self, now: BootInstant, priority: Priority) -> bool {
        priority == Priority::Renewal || (!self.limit.has_queue(now) && self.budget.withdraw(now))
    }

    fn take_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Whether no request waits that is at least as urgent as `priority`.
    fn is_next(&self, priority: Priority) -> bool {
        self.queue.by_urgency().next().is_none_or(|(_, waiting)| waiting > priority)
    }

    fn has_room(&self, now: BootInstant, priority: Priority) -> bool {
        if priority == Priority::Renewal {
            return true;
        }
        let own = &self.in_flight[priority as usize];
        let renewals = &self.in_flight[Priority::Renewal as usize];
        // This is the common case, and much cheaper to check.
        if own.len() + renewals.len() < self.limit.at_least(priority) {
            return true;
        }
        let oldest = own.front().map_or(now, |request| request.sent);
        let limit = self.limit.get(now, priority, oldest);
        let late_before = now - self.limit.target();
        let late_renewals = renewals.iter().take_while(|request| request.sent < late_before);
        own.len() + late_renewals.take(limit).count() < limit
    }

    /// Allows for a response that takes twice as long as the recent ones.
    fn can_finish(&self, now: BootInstant, demand: &Demand) -> bool {
        now + self.limit.latency() * 2 < demand.finish_by
    }

    /// When a request is sent beyond the limit. That is later if the store shows that it is only behind.
    /// Even then, a backend that serves the newest request first may answer it promptly.
    fn probe_at(&self) -> BootInstant {
        let interval = (self.limit.target() / 4).max(MIN_PROBE_INTERVAL);
        let unless_behind = self.sent_at.max(self.limit.late_response_at()) + interval;
        unless_behind.min(self.sent_at + interval * 4)
    }

    fn record_sent(&mut self, now: BootInstant, number: u64, demand: Demand) {
        let priority = demand.rank.priority;
        let total = self.in_flight.iter().map(VecDeque::len).sum::<usize>() + self.overtaken.len();
        let load =
            self.limit.on_sent(priority, self.in_flight[priority as usize].len() + 1, total + 1);
        self.in_flight[priority as usize].push_back(InFlight { number, sent: now, load });
        if !demand.is_retry {
            self.budget.on_request(now);
        }
        if priority != Priority::Renewal {
            self.sent_at = now;
        }
    }
}
