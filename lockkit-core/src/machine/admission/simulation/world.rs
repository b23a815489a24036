//! Clients, each with its own policy, and the model stores that they send their requests to.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;

use super::super::{Decision, Demand, Ending, Policy, Priority, Rank, RequestId};
use super::{MS, SECOND, START, TTL, WAIT};
use crate::types::BootInstant;

/// One server, which serves its requests in order of arrival.
pub(super) struct Host {
    pub(super) round_trip: Duration,
    pub(super) growth_per_second: Duration,
    pub(super) service_time: Duration,
    pub(super) busy_until: BootInstant,
    pub(super) refuses: bool,
}

impl Host {
    pub(super) fn new(round_trip: Duration, requests_per_second: u32) -> Self {
        let service_time = SECOND / requests_per_second;
        let growth_per_second = Duration::ZERO;
        Self { round_trip, growth_per_second, service_time, busy_until: START, refuses: false }
    }

    pub(super) fn stalled() -> Self {
        Self::new(TTL * 100, 1_000_000)
    }
}

#[derive(Clone, Copy)]
pub(super) struct Request {
    pub(super) client: usize,
    pub(super) host: usize,
    pub(super) demand: Demand,
    pub(super) offered: BootInstant,
}

impl Request {
    fn priority(&self) -> Priority {
        self.demand.rank.priority
    }
}

pub(super) fn demand(priority: Priority, finish_by: BootInstant) -> Demand {
    let rank = Rank { priority, key: None };
    Demand { rank, is_retry: false, can_wait: true, finish_by, ttl: TTL }
}

pub(super) enum Event {
    Offer(Request),
    /// The request reaches its host, and needs this many more round trips.
    Trip(Request, RequestId, u32),
    End(Request, RequestId, Ending),
    /// The caller of the waiting request with this number gives up.
    Timeout(u64),
    Wake(usize),
}

/// A request that was answered in time.
pub(super) struct Success {
    request: Request,
    at: BootInstant,
}

pub(super) struct World {
    pub(super) now: BootInstant,
    rng: Rng,
    pub(super) hosts: Vec<Host>,
    /// If set, an acquire takes this many round trips, and is followed by a release.
    pub(super) acquire_trips: Option<u32>,
    /// Whether those round trips are reported to the policy.
    pub(super) counts_trips: bool,
    /// The timeout of the acquires that are added next.
    pub(super) timeout: Duration,
    pub(super) clients: Vec<Policy<u64>>,
    wake_at: Vec<Option<BootInstant>>,
    events: BTreeMap<(BootInstant, u64), Event>,
    numbers: u64,
    waiting: BTreeMap<u64, (Request, RequestId)>,
    pub(super) successes: Vec<Success>,
    pub(super) sent: usize,
    in_flight: usize,
    pub(super) most_in_flight: usize,
}

impl World {
    pub(super) fn new(seed: u64, clients: usize, hosts: Vec<Host>) -> Self {
        Self {
            now: START,
            rng: Rng::with_seed(seed),
            hosts,
            acquire_trips: None,
            counts_trips: false,
            timeout: WAIT,
            clients: (0..clients).map(|_| Policy::new()).collect(),
            wake_at: vec![None; clients],
            events: BTreeMap::new(),
            numbers: 0,
            waiting: BTreeMap::new(),
            successes: Vec::new(),
            sent: 0,
            in_flight: 0,
            most_in_flight: 0,
        }
    }

    pub(super) fn schedule(&mut self, at: BootInstant, event: Event) {
        self.numbers += 1;
        self.events.insert((at, self.numbers), event);
    }

    /// Adds `count` requests at random times within `seconds`, from random clients.
    pub(super) fn load(
        &mut self,
        priority: Priority,
        host: usize,
        count: u64,
        seconds: Range<u64>,
    ) {
        let timeout = if priority == Priority::Acquire { self.timeout } else { TTL * 2 / 3 };
        for _ in 0..count {
            let micros = self.rng.u64(seconds.start * 1_000_000..=seconds.end * 1_000_000);
            let offered = START + Duration::from_micros(micros);
            let demand = demand(priority, offered + timeout);
            let client = self.rng.usize(..self.clients.len());
            self.schedule(offered, Event::Offer(Request { client, host, demand, offered }));
        }
    }

    pub(super) fn run_until(&mut self, second: u32) {
        while let Some(event) = self.events.first_entry()
            && event.key().0 <= START + SECOND * second
        {
            let elapsed = event.key().0.since(self.now).as_secs_f64();
            for host in &mut self.hosts {
                host.round_trip += host.growth_per_second.mul_f64(elapsed);
            }
            self.now = event.key().0;
            let client = match event.remove() {
                Event::Offer(request) => self.offer(request),
                Event::Trip(request, id, trips) => {
                    self.travel(request, id, trips);
                    continue;
                }
                Event::End(request, id, ending) => self.end(request, id, ending),
                Event::Timeout(number) => match self.waiting.remove(&number) {
                    Some((request, id)) => self.end(request, id, Ending::Cancelled),
                    None => continue,
                },
                Event::Wake(client) => {
                    self.wake_at[client].take_if(|at| *at <= self.now);
                    client
                }
            };
            self.decide(client);
        }
    }

    fn offer(&mut self, request: Request) -> usize {
        self.numbers += 1;
        let number = self.numbers;
        let mut waits = false;
        let id = self.clients[request.client].offer(self.now, request.demand, || {
            waits = true;
            number
        });
        if waits {
            assert_ne!(id.priority, Priority::Renewal, "a renewal had to wait");
            self.waiting.insert(number, (request, id));
            self.schedule(request.demand.finish_by, Event::Timeout(number));
        } else {
            self.send(request, id);
        }
        request.client
    }

    fn decide(&mut self, client: usize) {
        while let Some((number, decision)) = self.clients[client].next_decision(self.now) {
            let (request, id) = self.waiting.remove(&number).unwrap();
            match decision {
                Decision::Send => self.send(request, id),
                Decision::Discard => self.clients[client].end(self.now, id, Ending::Cancelled, 0),
            }
        }
        if let Some(at) = self.clients[client].next_timeout(self.now)
            && self.wake_at[client].is_none_or(|scheduled| at < scheduled)
        {
            assert!(at > self.now, "the driver would spin");
            self.wake_at[client] = Some(at);
            self.schedule(at, Event::Wake(client));
        }
    }

    fn send(&mut self, request: Request, id: RequestId) {
        self.sent += 1;
        self.in_flight += 1;
        self.most_in_flight = self.most_in_flight.max(self.in_flight);
        self.travel(request, id, self.trips_of(&request));
    }

    fn trips_of(&self, request: &Request) -> u32 {
        self.acquire_trips.filter(|_| request.priority() == Priority::Acquire).unwrap_or(1)
    }

    fn travel(&mut self, request: Request, id: RequestId, trips: u32) {
        let host = &mut self.hosts[request.host];
        if host.refuses {
            return self.schedule(self.now + MS(1), Event::End(request, id, Ending::Failed));
        }
        host.busy_until = host.busy_until.max(self.now) + host.service_time;
        let answered = host.busy_until + host.round_trip.mul_f64(0.9 + self.rng.f64() / 5.0);
        let finish_by = request.demand.finish_by;
        if trips > 1 && answered < finish_by {
            return self.schedule(answered, Event::Trip(request, id, trips - 1));
        }
        let ending = if answered <= finish_by { Ending::Answered } else { Ending::Failed };
        self.schedule(answered.min(finish_by), Event::End(request, id, ending));
    }

    fn end(&mut self, mut request: Request, id: RequestId, ending: Ending) -> usize {
        let trips = if self.counts_trips { self.trips_of(&request) } else { 0 };
        self.clients[request.client].end(self.now, id, ending, trips);
        let was_sent = ending != Ending::Cancelled;
        self.in_flight -= usize::from(was_sent);
        if ending == Ending::Answered {
            self.successes.push(Success { request, at: self.now });
        }
        if ending == Ending::Failed && self.now + MS(300) < request.demand.finish_by {
            request.demand.is_retry = true;
            self.schedule(self.now + MS(300), Event::Offer(request));
        } else if was_sent
            && request.priority() == Priority::Acquire
            && self.acquire_trips.is_some()
        {
            request.demand.rank.priority = Priority::Release;
            request.demand.is_retry = false;
            request.demand.finish_by = self.now + TTL;
            request.offered = self.now;
            self.schedule(self.now, Event::Offer(request));
        }
        request.client
    }

    /// The latencies, including the wait, of the successful requests that arrived within `seconds`.
    pub(super) fn latencies(&self, priority: Priority, seconds: Range<u32>) -> Vec<Duration> {
        let times = START + SECOND * seconds.start..=START + SECOND * seconds.end;
        let successes = self.successes.iter().filter(|Success { request, .. }| {
            request.priority() == priority && times.contains(&request.offered)
        });
        successes.map(|success| success.at.since(success.request.offered)).collect()
    }

    /// Asserts that all `count` requests succeeded, each within `limit`.
    #[track_caller]
    pub(super) fn assert_served(
        &self,
        priority: Priority,
        seconds: Range<u32>,
        count: usize,
        limit: Duration,
    ) {
        let latencies = self.latencies(priority, seconds);
        assert_eq!(latencies.len(), count, "some {priority:?} requests failed");
        let longest = *latencies.iter().max().unwrap();
        assert!(longest <= limit, "a {priority:?} request took {longest:?}");
    }
}
