//! Runs the policy against model stores in simulated time, with the default timeouts.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;

use super::{Decision, Demand, Ending, Policy, Priority, Rank, RequestId, window};
use crate::types::BootInstant;

const MS: fn(u64) -> Duration = Duration::from_millis;
const SECOND: Duration = Duration::from_secs(1);
const START: BootInstant = BootInstant::from_nanos(1_000_000_000_000);
const WAIT: Duration = Duration::from_secs(5);
const TTL: Duration = Duration::from_secs(30);
const INITIAL: usize = window::INITIAL as usize;
const SEEDS: Range<u64> = 0..20;

/// One server, which serves its requests in order of arrival.
struct Host {
    round_trip: Duration,
    service_time: Duration,
    busy_until: BootInstant,
    refuses: bool,
}

impl Host {
    fn new(round_trip: Duration, requests_per_second: u32) -> Self {
        let service_time = SECOND / requests_per_second;
        Self { round_trip, service_time, busy_until: START, refuses: false }
    }

    fn stalled() -> Self {
        Self::new(TTL * 100, 1_000_000)
    }
}

#[derive(Clone, Copy)]
struct Request {
    client: usize,
    host: usize,
    demand: Demand,
    offered: BootInstant,
}

impl Request {
    fn priority(&self) -> Priority {
        self.demand.rank.priority
    }
}

fn demand(priority: Priority, finish_by: BootInstant) -> Demand {
    let rank = Rank { priority, key: None };
    Demand { rank, is_retry: false, can_wait: true, finish_by, ttl: TTL }
}

enum Event {
    Offer(Request),
    /// The request reaches its host, and needs this many more round trips.
    Trip(Request, RequestId, u32),
    End(Request, RequestId, Ending),
    /// The caller of the waiting request with this number gives up.
    Timeout(u64),
    Wake(usize),
}

/// A request that was answered in time.
struct Success {
    request: Request,
    at: BootInstant,
}

struct World {
    now: BootInstant,
    rng: Rng,
    hosts: Vec<Host>,
    /// If set, an acquire takes this many round trips, and is followed by a release.
    acquire_trips: Option<u32>,
    /// The timeout of the acquires that are added next.
    timeout: Duration,
    clients: Vec<Policy<u64>>,
    wake_at: Vec<Option<BootInstant>>,
    events: BTreeMap<(BootInstant, u64), Event>,
    numbers: u64,
    waiting: BTreeMap<u64, (Request, RequestId)>,
    successes: Vec<Success>,
    sent: usize,
    in_flight: usize,
    most_in_flight: usize,
}

impl World {
    fn new(seed: u64, clients: usize, hosts: Vec<Host>) -> Self {
        Self {
            now: START,
            rng: Rng::with_seed(seed),
            hosts,
            acquire_trips: None,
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

    fn schedule(&mut self, at: BootInstant, event: Event) {
        self.numbers += 1;
        self.events.insert((at, self.numbers), event);
    }

    /// Adds `count` requests at random times within `seconds`, from random clients.
    fn load(&mut self, priority: Priority, host: usize, count: u64, seconds: Range<u64>) {
        let timeout = if priority == Priority::Acquire { self.timeout } else { TTL * 2 / 3 };
        for _ in 0..count {
            let micros = self.rng.u64(seconds.start * 1_000_000..=seconds.end * 1_000_000);
            let offered = START + Duration::from_micros(micros);
            let demand = demand(priority, offered + timeout);
            let client = self.rng.usize(..self.clients.len());
            self.schedule(offered, Event::Offer(Request { client, host, demand, offered }));
        }
    }

    fn run_until(&mut self, second: u32) {
        while let Some(event) = self.events.first_entry()
            && event.key().0 <= START + SECOND * second
        {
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
                Decision::Discard => self.clients[client].end(self.now, id, Ending::Cancelled),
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
        let trips = self.acquire_trips.filter(|_| request.priority() == Priority::Acquire);
        self.travel(request, id, trips.unwrap_or(1));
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
        self.clients[request.client].end(self.now, id, ending);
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
    fn latencies(&self, priority: Priority, seconds: Range<u32>) -> Vec<Duration> {
        let times = START + SECOND * seconds.start..=START + SECOND * seconds.end;
        let successes = self.successes.iter().filter(|Success { request, .. }| {
            request.priority() == priority && times.contains(&request.offered)
        });
        successes.map(|success| success.at.since(success.request.offered)).collect()
    }

    /// Asserts that all `count` requests succeeded, each within `limit`.
    #[track_caller]
    fn assert_served(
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

#[test]
fn ten_times_the_capacity_costs_only_the_excess() {
    for seed in SEEDS {
        let mut rng = Rng::with_seed(seed);
        let capacity = rng.u32(40..400);
        let round_trip = MS(rng.u64(1..150));
        let trips = rng.u32(1..5);
        let clients = rng.usize(1..4);
        println!("seed {seed}: {capacity}/s, {trips} trips of {round_trip:?}, {clients} clients");
        let host = Host::new(round_trip, capacity * (trips + 1));
        let mut world = World::new(seed, clients, vec![host]);
        world.acquire_trips = Some(trips);
        world.load(Priority::Acquire, 0, u64::from(capacity) * 10 * 40, 0..40);
        world.load(Priority::Renewal, 0, 40, 0..40);
        world.load(Priority::Poll, 0, 20, 10..40);
        world.load(Priority::Acquire, 0, 50, 55..60);
        world.run_until(90);

        let grants = world.latencies(Priority::Acquire, 15..35).len();
        assert!(grants * 10 >= capacity as usize * 20 * 8, "{grants} grants in 20 s");
        world.assert_served(Priority::Renewal, 0..40, 40, TTL / 6);
        world.assert_served(Priority::Poll, 10..40, 20, TTL / 2);
        world.assert_served(Priority::Acquire, 55..60, 50, round_trip * trips * 2 + MS(200));
        let slowest_release = world.latencies(Priority::Release, 15..35).into_iter().max();
        assert!(slowest_release < Some(TTL / 3), "a release took {slowest_release:?}");
        let bound = INITIAL * 2 * clients + capacity as usize * 5;
        assert!(world.most_in_flight <= bound, "{}", world.most_in_flight);
    }
}

/// Each further round trip of the first acquires waits behind the later ones.
#[test]
fn the_start_of_an_overload_is_noticed_from_the_first_responses() {
    for seed in SEEDS {
        let mut world = World::new(seed, 1, vec![Host::new(MS(1), 40 * 5)]);
        world.acquire_trips = Some(4);
        world.load(Priority::Acquire, 0, 100, 0..5);
        world.load(Priority::Acquire, 0, 2000, 5..10);
        world.run_until(20);
        assert!(world.most_in_flight < INITIAL, "{} in flight", world.most_in_flight);
    }
}

#[test]
fn an_overload_by_one_priority_also_limits_the_others() {
    let pairs = [(Priority::Acquire, Priority::Poll), (Priority::Poll, Priority::Acquire)];
    for (first, second) in pairs {
        for seed in SEEDS {
            let mut world = World::new(seed, 1, vec![Host::new(MS(1), 50)]);
            world.load(first, 0, 1000, 0..10);
            world.load(second, 0, 300, 9..9);
            world.load(Priority::Renewal, 0, 20, 9..20);
            world.run_until(40);
            world.assert_served(Priority::Renewal, 9..20, 20, SECOND * 2);
        }
    }
}

#[test]
fn a_healthy_store_is_not_slowed_down_whatever_its_distance() {
    for round_trip in [1, 80, 300, 1000, 3000].map(MS) {
        let mut world = World::new(0, 1, vec![Host::new(round_trip, 1_000_000)]);
        world.load(Priority::Release, 0, 30_000, 0..30);
        world.load(Priority::Release, 0, 20_000, 31..51);
        // Thousands of renewals are in flight at once, in a few batches.
        world.load(Priority::Renewal, 0, 50_000, 0..51);
        world.run_until(90);
        world.assert_served(Priority::Release, 31..51, 20_000, round_trip * 3 / 2);
    }
}

#[test]
fn a_burst_on_a_distant_store_takes_few_round_trips() {
    let mut world = World::new(0, 1, vec![Host::new(MS(100), 1_000_000)]);
    world.load(Priority::Acquire, 0, 5000, 0..0);
    world.run_until(10);
    world.assert_served(Priority::Acquire, 0..0, 5000, MS(400));
}

/// The first responses are late, as if the client had to open its connections, which lowers the limits.
#[test]
fn releases_do_not_hold_up_a_burst_after_a_slow_start() {
    let mut slowest = Vec::new();
    for seed in SEEDS {
        let mut world = World::new(seed, 1, vec![Host::new(MS(200), 1_000_000)]);
        world.acquire_trips = Some(1);
        world.load(Priority::Acquire, 0, 2, 0..0);
        world.load(Priority::Acquire, 0, 600, 2..2);
        world.run_until(1);
        world.hosts[0].busy_until = START + SECOND * 3;
        world.run_until(20);
        world.assert_served(Priority::Acquire, 2..2, 600, WAIT);
        slowest.extend(world.latencies(Priority::Acquire, 2..2).into_iter().max());
    }
    slowest.sort();
    let median = slowest[slowest.len() / 2];
    assert!(median < SECOND * 2, "the burst usually took {median:?}");
}

#[test]
fn a_store_that_becomes_distant_is_soon_used_in_full_again() {
    let mut world = World::new(0, 1, vec![Host::new(MS(1), 1_000_000)]);
    world.load(Priority::Acquire, 0, 10_000, 0..20);
    world.load(Priority::Acquire, 0, 5000, 21..31);
    world.run_until(5);
    world.hosts[0].round_trip = SECOND;
    world.run_until(40);
    world.assert_served(Priority::Acquire, 0..20, 10_000, WAIT);
    world.assert_served(Priority::Acquire, 21..31, 5000, MS(1500));
}

#[test]
fn a_longer_round_trip_fails_no_request() {
    for (before, after) in [(2, 700), (120, 1500), (2, 3000), (300, 3000)] {
        for trips in [1, 3] {
            let mut world = World::new(0, 1, vec![Host::new(MS(before) / trips, 1_000_000)]);
            world.acquire_trips = Some(trips);
            world.load(Priority::Acquire, 0, 8000, 0..40);
            world.run_until(20);
            world.hosts[0].round_trip = MS(after) / trips;
            world.run_until(50);
            world.assert_served(Priority::Acquire, 0..40, 8000, WAIT);
        }
    }
}

#[test]
fn a_distant_store_is_used_in_full_again_after_an_outage() {
    for (round_trip, timeout) in [(MS(300), WAIT), (MS(800), SECOND), (MS(3000), WAIT)] {
        let mut world = World::new(0, 1, vec![Host::new(round_trip, 1_000_000)]);
        world.timeout = timeout;
        world.load(Priority::Acquire, 0, 8000, 0..100);
        world.load(Priority::Acquire, 0, 800, 101..111);
        world.run_until(10);
        world.hosts[0].busy_until = START + SECOND * 20;
        world.run_until(120);
        world.assert_served(Priority::Acquire, 101..111, 800, round_trip * 3 / 2);
    }
}

#[test]
fn clients_do_not_raise_each_others_targets() {
    for timeout in [SECOND, WAIT] {
        let mut world = World::new(0, 10, vec![Host::new(MS(5), 400 * 3)]);
        world.acquire_trips = Some(2);
        world.timeout = timeout;
        world.load(Priority::Acquire, 0, 1000, 0..5);
        world.load(Priority::Acquire, 0, 1200 * 55, 5..60);
        world.run_until(70);
        let grants = world.latencies(Priority::Acquire, 15..55).len();
        assert!(grants * 10 >= 400 * 40 * 8, "{grants} grants in 40 s");
    }
}

#[test]
fn a_slight_overload_with_short_timeouts_costs_only_the_excess() {
    let mut world = World::new(0, 1, vec![Host::new(MS(1), 1000)]);
    world.timeout = MS(200);
    world.load(Priority::Acquire, 0, 2000, 0..5);
    world.load(Priority::Acquire, 0, 1300 * 30, 5..35);
    world.run_until(40);
    let grants = world.latencies(Priority::Acquire, 5..35).len();
    assert!(grants * 10 >= 1000 * 30 * 8, "{grants} grants in 30 s");
}

#[test]
fn a_claim_with_a_short_ttl_does_not_limit_the_others() {
    let mut world = World::new(0, 1, vec![Host::new(MS(200), 1_000_000)]);
    world.load(Priority::Acquire, 0, 4000, 0..20);
    for offered in (0..60).map(|n| START + MS(333) * n) {
        let demand = Demand { ttl: SECOND, ..demand(Priority::Renewal, offered + SECOND) };
        world.schedule(offered, Event::Offer(Request { client: 0, host: 0, demand, offered }));
    }
    world.run_until(30);
    world.assert_served(Priority::Acquire, 0..20, 4000, MS(300));
}

#[test]
fn prompt_polls_do_not_hide_a_queue_of_acquires() {
    let mut world = World::new(0, 1, vec![Host::new(MS(1), 40), Host::new(MS(1), 10_000)]);
    world.load(Priority::Acquire, 0, 400 * 40, 0..40);
    world.load(Priority::Poll, 1, 400, 0..40);
    world.run_until(60);
    let grants = world.latencies(Priority::Acquire, 15..35).len();
    assert!(grants * 10 >= 40 * 20 * 8, "{grants} grants in 20 s");
}

#[test]
fn a_stalled_host_does_not_hold_up_the_others() {
    for seed in SEEDS {
        let mut world = World::new(seed, 1, vec![Host::new(MS(1), 10_000), Host::stalled()]);
        for priority in [Priority::Renewal, Priority::Release, Priority::Acquire] {
            world.load(priority, 1, 200, 1..1);
            world.load(priority, 1, 500, 1..20);
        }
        world.load(Priority::Acquire, 0, 2000, 3..20);
        world.run_until(60);
        world.assert_served(Priority::Acquire, 3..20, 2000, SECOND);
    }
}

#[test]
fn retries_add_a_fifth_to_the_load_and_resume_when_the_store_does() {
    let mut world = World::new(0, 1, vec![Host::new(MS(1), 10_000)]);
    world.hosts[0].refuses = true;
    world.load(Priority::Release, 0, 2000, 0..10);
    world.run_until(10);
    let reserve_and_floor = 100 + 10 * 10;
    assert!(world.sent <= 2000 + 2000 / 5 + reserve_and_floor, "{} requests", world.sent);
    world.hosts[0].refuses = false;
    world.run_until(11);
    assert_eq!(world.successes.len(), 2000, "retries still wait after the outage");
}

fn acquire() -> Demand {
    demand(Priority::Acquire, START + TTL)
}

#[test]
fn the_wait_behind_overtaken_requests_is_not_taken_for_distance() {
    let mut policy = Policy::new();
    let call = |policy: &mut Policy<()>, sent: BootInstant, latency: Duration| {
        let id = policy.offer(sent, acquire(), || panic!("the request had to wait"));
        policy.end(sent + latency, id, Ending::Answered);
    };
    call(&mut policy, START, MS(10));
    for _ in 0..50 {
        policy.offer(START + SECOND, acquire(), || ());
    }
    // The backend serves the newest request first, and is still busy with the others.
    for second in 2..10 {
        call(&mut policy, START + SECOND * second, MS(400));
    }
    assert_eq!(
        policy.normal_latency(Priority::Acquire),
        MS(520),
        "the store seems to be more distant"
    );
}

#[test]
fn a_response_that_overtakes_others_does_not_raise_the_limit() {
    let mut policy = Policy::new();
    let mut offer = || policy.offer(START, acquire(), || panic!("the request had to wait"));
    for _ in 0..200 {
        offer();
    }
    let newest = offer();
    policy.end(START + MS(10), newest, Ending::Answered);
    let has_room = policy.windows[0].has_room(START + MS(10), window::INITIAL, START, policy.needs);
    assert!(!has_room, "one response has raised the limit");
}

#[test]
fn only_an_overload_prevents_copies_for_long() {
    for (requests, is_overload) in [(1, false), (50, true)] {
        let mut policy = Policy::new();
        let first = policy.offer(START, acquire(), || ());
        policy.end(START + MS(10), first, Ending::Answered);
        let offer = |_| policy.offer(START + SECOND, acquire(), || ());
        let ids: Vec<_> = (0..requests).map(offer).collect();
        let answered = START + SECOND * 3;
        for id in ids {
            policy.end(answered, id, Ending::Answered);
        }
        let is_allowed = policy.allows_repeat(answered + SECOND * 2, Priority::Acquire);
        assert_eq!(is_allowed, !is_overload, "a copy after {requests} late responses");
        assert!(policy.allows_repeat(answered + SECOND * 2, Priority::Renewal));
        assert!(policy.allows_repeat(answered + TTL / 6, Priority::Acquire));
    }
}

#[test]
fn a_busy_client_may_send_copies_to_a_healthy_store_whatever_its_distance() {
    for round_trip in [1, 80, 300, 1000, 3000].map(MS) {
        let mut world = World::new(0, 1, vec![Host::new(round_trip, 1_000_000)]);
        world.load(Priority::Release, 0, 30_000, 0..30);
        // The client needs some responses to learn the distance.
        for second in 10..30 {
            world.run_until(second);
            let is_allowed = world.clients[0].allows_repeat(world.now, Priority::Acquire);
            assert!(is_allowed, "no copy after {second} s with a round trip of {round_trip:?}");
        }
    }
}
