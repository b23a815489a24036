//! Decides which of a client's requests are sent, and when. Like the claim's state machine, the
//! policy is pure: it takes the time as an argument.
//!
//! - **A [window] limits the requests of each priority that are in flight.** The others wait for their turn
//!   in a [`RequestQueue`]. During an overload, they also wait if all their responses would come too late.
//! - **A renewal never waits.** A claim has at most one, so their number is already bounded. They hold
//!   back other requests only once they are late.
//! - **Retries draw from a [budget]**, except those of renewals.
//! - **A request stops counting once a much later one has been answered.** It is waiting for a stalled
//!   host, a handshake or the backend's own pool. A few *probes* are sent beyond the window to find that out.
//!
//! A claim's first release request is never discarded, because a claim on a lease or session that other
//! claims keep alive would not expire.
//!
//! Renewals go first, then releases and job records, and then acquires. Among acquires, the newest goes
//! first, so that some callers succeed instead of all of them timing out. A caller with a long timeout
//! still gets its turn, and the waiters of one key keep their order.
//!
//! # Limits
//! - **A new client does not know the store's capacity.** It sends up to 256 acquires before the first
//!   response. If the store needs longer than the callers' timeout for those, some of them fail while the
//!   client adapts. If it needs longer than a third of the TTL, that burst can also cost a held lock.
//! - **Each client limits only its own requests.** Many clients still use a small store's capacity
//!   together, but a request can then wait in the store for most of the callers' timeout.
//! - **A rise in both load and latency looks like an overload.** The client then refuses some calls until
//!   it has measured the new latency. If an acquire takes nearly all of the callers' timeout, or a sixth of
//!   the TTL, the client stays at a few pending acquires until the load falls.

mod budget;
mod measurements;
mod needs;
mod queue;
#[cfg(test)]
mod simulation;
mod window;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use self::budget::RetryBudget;
use self::measurements::{PERIOD, Sample};
use self::needs::Needs;
pub use self::queue::{Priority, Rank, RequestQueue};
use self::window::Window;
use crate::types::{BootInstant, Error};

/// The shortest interval at which requests are sent beyond the window.
const MIN_PROBE_INTERVAL: Duration = Duration::from_millis(50);

/// A longer queue is not checked for requests that come too late, because that would take quadratic time.
const MAX_FUTILE: usize = 64;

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
    /// The TTL of its claim, or else that of the client.
    pub(crate) ttl: Duration,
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
    /// The request is a retry, and cannot wait any longer for the budget.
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
    /// The others. They do not count against the window, but they may still be delaying new requests.
    overtaken: BTreeSet<u64>,
    /// A request that has waited gets a new number when it is sent.
    renumbered: BTreeMap<u64, u64>,
    queue: RequestQueue<(Demand, T)>,
    /// The retries that wait for the budget, before they join the queue.
    retries: BTreeMap<(Priority, u64), (Demand, T)>,
    /// The retry that `offer` has just refused.
    discarded: Option<T>,
    /// For each priority, how many requests have been answered.
    answered: [u32; 4],
    /// For each priority, how many round trips the latest of them took.
    round_trips: [u32; 4],
    /// Indexed by [`window_of`].
    windows: [Window; 2],
    needs: Needs,
    budget: RetryBudget,
    /// When a request other than a renewal was last sent.
    sent_at: BootInstant,
    /// A much later acquire has been answered than the requests that were sent before this time.
    acquires_overtook: BootInstant,
    /// When a response last showed that the store is overloaded, rather than unreachable.
    behind_at: Option<BootInstant>,
    /// That of the latest response, other than to a renewal.
    latest_latency: Duration,
}

#[derive(Debug, Clone, Copy)]
struct InFlight {
    number: u64,
    sent: BootInstant,
    /// See [`Sample`].
    ahead: u32,
    answered_before: u32,
    previous_latency: Duration,
}

/// Releases have their own window, because they can be much cheaper than attempts.
fn window_of(priority: Priority) -> usize {
    usize::from(priority == Priority::Release)
}

fn count(requests: usize) -> u32 {
    u32::try_from(requests).unwrap_or(u32::MAX)
}

impl<T> Policy<T> {
    pub(crate) fn new() -> Self {
        Self {
            last_number: 0,
            in_flight: Default::default(),
            overtaken: BTreeSet::new(),
            renumbered: BTreeMap::new(),
            queue: RequestQueue::default(),
            retries: BTreeMap::new(),
            discarded: None,
            answered: [0; 4],
            round_trips: [1; 4],
            windows: [Window::NEW; 2],
            needs: Needs::new(),
            budget: RetryBudget::new(),
            sent_at: BootInstant::from_nanos(0),
            acquires_overtook: BootInstant::from_nanos(0),
            behind_at: None,
            latest_latency: Duration::ZERO,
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
        let trips = self.round_trips[priority as usize];
        self.needs.update(now, &demand, self.windows[window_of(priority)].distance(), trips);
        let is_refused = is_retry && !(self.retries.is_empty() && self.budget.withdraw(now));
        if is_refused && !demand.can_wait {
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
            if now >= demand.finish_by {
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
        // With less time, a request would be overdue and get copies before its response arrived.
        let ample = now + self.expected_latency() * 4;
        self.queue.skip_oldest_while(|(demand, _)| demand.finish_by < ample);
        let (mut number, priority, _) = self.queue.peek()?;
        self.windows[window_of(priority)].prolong_overload(now);
        let may_send = self.has_room(now, priority) && !self.is_queue_futile(now);
        if !may_send && !self.queue.is_oldest_due() {
            if now < self.probe_at() {
                return None;
            }
            // The most urgent requests may all be for a stalled host.
            (number, _, _) = self.queue.peek_newest()?;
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

    /// Removes a request, whether it is waiting, discarded or in flight. It has taken this many round
    /// `trips`, which is zero if that is unknown.
    pub(crate) fn end(&mut self, now: BootInstant, id: RequestId, ending: Ending, trips: u32) {
        if id.is_retry && matches!(ending, Ending::Answered | Ending::Local) {
            self.budget.on_answered_retry(now);
        }
        let number = self.renumbered.remove(&id.number).unwrap_or(id.number);
        let requests = &mut self.in_flight[id.priority as usize];
        let index = requests.binary_search_by_key(&number, |request| request.number);
        let Some(request) = index.ok().and_then(|index| requests.remove(index)) else {
            self.overtaken.remove(&number);
            self.queue.remove(id.number);
            self.retries.remove(&(id.priority, id.number));
            return;
        };
        let is_answered = ending == Ending::Answered;
        let shows_load = match id.priority {
            Priority::Renewal => false,
            // If acquires pass it, a poll must not shrink the window that it shares with them.
            Priority::Poll => request.sent >= self.acquires_overtook,
            Priority::Release | Priority::Acquire => true,
        };
        if shows_load && (is_answered || ending == Ending::Failed) {
            self.update_window(now, id.priority, request, is_answered, trips.max(1));
        }
        if !is_answered {
            return;
        }

        let overtaken_before = request.sent - self.normal_latency(id.priority);
        if id.priority == Priority::Acquire {
            self.acquires_overtook = self.acquires_overtook.max(overtaken_before);
        }
        // A backend may serve urgent requests first, so less urgent ones have not been overtaken.
        // A poll may only read, so it shows nothing about the requests that write.
        let most_urgent =
            if id.priority == Priority::Poll { Priority::Poll } else { Priority::Renewal };
        for requests in &mut self.in_flight[most_urgent as usize..=id.priority as usize] {
            while let Some(request) = requests.pop_front_if(|first| first.sent < overtaken_before) {
                self.overtaken.insert(request.number);
            }
        }
    }

    /// Draws a copy of a request, or a retry that cannot wait, from the budget. Returns `false` if
    /// it must not be sent. A repeat would only add to the queue of a store that is behind.
    pub(crate) fn allows_repeat(&mut self, now: BootInstant, priority: Priority) -> bool {
        // An overloaded store may not respond for a while, for example during a large batch.
        let is_behind =
            self.behind_at.is_some_and(|at| now.since(at) < self.needs.max_latency.min(PERIOD));
        priority == Priority::Renewal || (!is_behind && self.budget.withdraw(now))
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
        let renewals = &self.in_flight[Priority::Renewal as usize];
        let late_renewals =
            renewals.partition_point(|request| now.since(request.sent) > self.needs.max_latency);
        let own = &self.in_flight[priority as usize];
        let oldest = own.front().map_or(now, |request| request.sent);
        let in_flight = count(own.len() + late_renewals);
        self.windows[window_of(priority)].has_room(now, in_flight, oldest, &self.needs)
    }

    /// Whether every waiting request is an acquire whose response would come too late. If any is not,
    /// holding back the others could block it.
    fn is_queue_futile(&self, now: BootInstant) -> bool {
        let window = &self.windows[window_of(Priority::Acquire)];
        let trips = self.round_trips[Priority::Acquire as usize];
        let is_futile = |(demand, _): &(Demand, T)| {
            demand.rank.priority == Priority::Acquire
                && window.is_futile(now, trips, demand.finish_by)
        };
        let mut waiting = self.queue.values();
        waiting.len() <= MAX_FUTILE && waiting.all(is_futile)
    }

    fn normal_latency(&self, priority: Priority) -> Duration {
        let trips = self.round_trips[priority as usize];
        self.windows[window_of(priority)].normal_latency_of(trips, &self.needs)
    }

    /// This exceeds the normal latency if many clients keep the store's queue long.
    fn expected_latency(&self) -> Duration {
        self.normal_latency(Priority::Acquire).max(self.latest_latency.min(PERIOD))
    }

    /// How many requests are in flight whose responses will update the window of `priority`.
    fn backlog(&self, priority: Priority) -> u32 {
        let [_, releases, acquires, polls] = &self.in_flight;
        count([acquires.len() + polls.len(), releases.len()][window_of(priority)])
    }

    fn update_window(
        &mut self,
        now: BootInstant,
        priority: Priority,
        request: InFlight,
        is_answered: bool,
        trips: u32,
    ) {
        let latency = now.since(request.sent);
        let answered = &mut self.answered[priority as usize];
        *answered = answered.wrapping_add(is_answered.into());
        let mut sample = Sample {
            latency,
            is_answered,
            served: answered.wrapping_sub(request.answered_before),
            previous_latency: request.previous_latency,
            ahead: request.ahead,
            backlog: self.backlog(priority),
        };
        let window = &mut self.windows[window_of(priority)];
        let was_delayed = if trips == 1 {
            window.update(now, sample, &self.needs)
        } else {
            sample.latency /= trips;
            window.update(now, sample, &self.needs.for_one_of(trips))
        };
        if is_answered {
            self.latest_latency = latency;
            self.round_trips[priority as usize] = trips;
        }
        if was_delayed && is_answered {
            self.behind_at = Some(now);
        }
    }

    /// When the next probe is sent. That is later if the store shows that it is only behind.
    /// Even then, a backend that serves the newest request first may answer it promptly.
    fn probe_at(&self) -> BootInstant {
        let interval = (self.expected_latency() / 4).max(MIN_PROBE_INTERVAL);
        let unless_behind =
            self.behind_at.map_or(self.sent_at, |at| at.max(self.sent_at)) + interval;
        unless_behind.min(self.sent_at + interval * 4)
    }

    fn record_sent(&mut self, now: BootInstant, number: u64, demand: Demand) {
        let priority = demand.rank.priority;
        let ahead = self
            .backlog(priority)
            .max(self.backlog(Priority::Release))
            .saturating_add(count(self.overtaken.len()));
        let answered_before = self.answered[priority as usize];
        let previous_latency = self.windows[window_of(priority)].latest_latency();
        let request = InFlight { number, sent: now, ahead, answered_before, previous_latency };
        self.in_flight[priority as usize].push_back(request);
        if !demand.is_retry {
            self.budget.on_request(now);
        }
        if priority != Priority::Renewal {
            self.sent_at = now;
        }
    }
}
