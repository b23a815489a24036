//! Runs the policy against model stores in simulated time, with the default timeouts.

mod world;

use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;

use self::world::{Event, Host, Request, World, demand};
use super::{Demand, Ending, Policy, Priority, window};
use crate::types::BootInstant;

const MS: fn(u64) -> Duration = Duration::from_millis;
const SECOND: Duration = Duration::from_secs(1);
const START: BootInstant = BootInstant::from_nanos(1_000_000_000_000);
const WAIT: Duration = Duration::from_secs(5);
const TTL: Duration = Duration::from_secs(30);
const INITIAL: usize = window::INITIAL as usize;
const SEEDS: Range<u64> = 0..20;

#[test]
fn ten_times_the_capacity_costs_only_the_excess() {
    for (seed, counts) in SEEDS.flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut rng = Rng::with_seed(seed);
        let capacity = rng.u32(40..400);
        let round_trip = MS(rng.u64(1..150));
        let trips = rng.u32(1..5);
        let clients = rng.usize(1..4);
        println!("seed {seed}: {capacity}/s, {trips} trips of {round_trip:?}, {clients} clients");
        let host = Host::new(round_trip, capacity * (trips + 1));
        let mut world = World::new(seed, clients, vec![host]);
        world.acquire_trips = Some(trips);
        world.counts_trips = counts;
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

/// Beside the polls, which take one round trip, the acquires would seem to wait in a queue.
#[test]
fn several_round_trips_to_a_distant_store_are_no_overload() {
    for seed in SEEDS {
        let mut world = World::new(seed, 1, vec![Host::new(TTL / 10, 1_000_000)]);
        world.acquire_trips = Some(2);
        world.counts_trips = true;
        world.timeout = TTL;
        world.load(Priority::Acquire, 0, 5 * 100, 0..100);
        world.load(Priority::Poll, 0, 5 * 100, 0..100);
        world.run_until(140);
        world.assert_served(Priority::Acquire, 0..100, 5 * 100, TTL / 3);
    }
}

/// The callers are patient, so only the leases limit the latency, and they allow this round trip.
#[test]
fn a_stall_of_a_distant_store_does_not_shrink_the_window_for_long() {
    for seed in SEEDS {
        let mut world = World::new(seed, 1, vec![Host::new(TTL / 10, 1_000_000)]);
        world.timeout = TTL;
        world.load(Priority::Acquire, 0, 20 * 40, 0..40);
        world.load(Priority::Acquire, 0, 20 * 60, 41..101);
        world.run_until(20);
        world.hosts[0].busy_until = world.now + SECOND * 8;
        world.run_until(140);
        world.assert_served(Priority::Acquire, 41..101, 20 * 60, TTL / 9);
    }
}

/// A nearby host has set the distance, so the round trip to the other one looks like a queue. The stall
/// starts an overload, whose target is a little below that round trip.
#[test]
fn a_round_trip_just_above_the_target_is_measured_after_a_stall() {
    for round_trip in [540, 560, 600, 650, 800, 1500].map(MS) {
        for seed in SEEDS {
            let hosts = vec![Host::new(MS(1), 1_000_000), Host::new(round_trip, 1_000_000)];
            let mut world = World::new(seed, 1, hosts);
            world.timeout = TTL;
            world.hosts[1].busy_until = START + SECOND * 7;
            world.load(Priority::Acquire, 0, 1, 0..0);
            world.load(Priority::Acquire, 1, 20 * 40, 1..41);
            world.load(Priority::Acquire, 1, 20 * 20, 42..62);
            world.run_until(100);
            world.assert_served(Priority::Acquire, 42..62, 20 * 20, round_trip * 3 / 2);
        }
    }
}

#[test]
fn a_light_load_shows_the_distance_before_a_heavy_one_begins() {
    for seed in SEEDS {
        let mut world = World::new(seed, 1, vec![Host::new(MS(1), 1_000_000)]);
        world.load(Priority::Acquire, 0, 10, 0..0);
        world.load(Priority::Acquire, 0, 8 * 5, 1..6);
        world.load(Priority::Acquire, 0, 80 * 14, 7..21);
        world.run_until(0);
        world.hosts[0].round_trip = MS(700);
        world.run_until(30);
        world.assert_served(Priority::Acquire, 7..21, 80 * 14, SECOND);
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
fn a_slight_overload_delays_renewals_and_releases_only_briefly() {
    for seed in SEEDS {
        let mut world = World::new(seed, 1, vec![Host::new(MS(5), 100 * 2)]);
        world.acquire_trips = Some(1);
        world.load(Priority::Acquire, 0, 50 * 5, 0..5);
        world.load(Priority::Acquire, 0, 130 * 35, 5..40);
        world.load(Priority::Renewal, 0, 400, 0..40);
        world.run_until(50);
        world.assert_served(Priority::Renewal, 0..40, 400, MS(1250));
        let slowest_release = world.latencies(Priority::Release, 0..40).into_iter().max();
        assert!(slowest_release < Some(SECOND * 2), "a release took {slowest_release:?}");
    }
}

/// The overload begins with a suspicion, whose small window must not make the queue count as distance.
#[test]
fn one_client_keeps_the_queue_of_a_small_store_short() {
    let mut renewals = Vec::new();
    for seed in SEEDS {
        let mut world = World::new(seed, 1, vec![Host::new(MS(5), 30 * 2)]);
        world.acquire_trips = Some(1);
        world.load(Priority::Acquire, 0, 15 * 5, 0..5);
        world.load(Priority::Acquire, 0, 90 * 75, 5..80);
        world.load(Priority::Renewal, 0, 50, 25..75);
        world.run_until(100);
        renewals.extend(world.latencies(Priority::Renewal, 25..75));
    }
    let mean = renewals.iter().sum::<Duration>().div_f64(renewals.len() as f64);
    assert!(mean < MS(700), "renewals took {mean:?} on average");
}

#[test]
fn many_clients_use_the_capacity_of_a_small_store() {
    for (clients, trips, counts) in [(10, 1, false), (30, 1, false), (30, 3, false), (30, 3, true)]
    {
        for seed in SEEDS {
            let mut world = World::new(seed, clients, vec![Host::new(MS(5), 50 * (trips + 1))]);
            world.acquire_trips = Some(trips);
            world.counts_trips = counts;
            world.load(Priority::Acquire, 0, 25 * 5, 0..5);
            world.load(Priority::Acquire, 0, 150 * 115, 5..120);
            world.run_until(130);
            let grants = world.latencies(Priority::Acquire, 25..115).len();
            assert!(grants * 100 >= 50 * 90 * 85, "{grants} grants in 90 s to {clients} clients");
        }
    }
}

#[test]
fn many_clients_with_patient_callers_leave_time_for_renewals() {
    for seed in SEEDS {
        let mut world = World::new(seed, 60, vec![Host::new(MS(5), 50)]);
        world.timeout = TTL;
        world.load(Priority::Acquire, 0, 25 * 5, 0..5);
        world.load(Priority::Acquire, 0, 150 * 115, 5..120);
        world.load(Priority::Renewal, 0, 100, 40..120);
        world.run_until(160);
        world.assert_served(Priority::Renewal, 40..120, 100, TTL / 3);
    }
}

#[test]
fn a_store_that_loses_most_of_its_capacity_is_not_taken_for_a_distant_one() {
    for seed in SEEDS {
        let mut world = World::new(seed, 1, vec![Host::new(MS(5), 4000)]);
        world.acquire_trips = Some(1);
        world.load(Priority::Acquire, 0, 300 * 30, 0..30);
        world.load(Priority::Renewal, 0, 300, 0..30);
        world.run_until(15);
        world.hosts[0].service_time = SECOND / 200;
        world.run_until(40);
        world.assert_served(Priority::Renewal, 0..30, 300, MS(2500));
    }
}

/// The stall looks like a longer round trip, and no faster response follows to correct that.
#[test]
fn a_stall_at_the_start_of_an_overload_does_not_raise_the_target() {
    for (timeout, stall) in [(WAIT, MS(1500)), (SECOND, MS(600))] {
        let mut world = World::new(0, 1, vec![Host::new(MS(5), 100 * 2)]);
        world.acquire_trips = Some(1);
        world.timeout = timeout;
        world.load(Priority::Acquire, 0, 50 * 10, 0..10);
        world.load(Priority::Acquire, 0, 130 * 50, 10..60);
        world.load(Priority::Renewal, 0, 20, 40..60);
        world.run_until(10);
        world.hosts[0].busy_until = world.now + stall;
        world.run_until(70);
        world.assert_served(Priority::Renewal, 40..60, 20, MS(800));
    }
}

/// Until the window shrinks, this looks exactly like a slight overload.
#[test]
fn a_round_trip_that_grows_gradually_fails_no_request() {
    for growth_per_second in [50, 120, 250].map(MS) {
        let mut world = World::new(0, 1, vec![Host::new(MS(2), 1_000_000)]);
        world.acquire_trips = Some(1);
        world.load(Priority::Acquire, 0, 200 * 50, 0..50);
        world.run_until(15);
        world.hosts[0].growth_per_second = growth_per_second;
        world.run_until(15 + u32::try_from(1500 / growth_per_second.as_millis()).unwrap());
        world.hosts[0].growth_per_second = Duration::ZERO;
        world.run_until(60);
        assert!(world.hosts[0].round_trip > MS(1400));
        world.assert_served(Priority::Acquire, 0..50, 200 * 50, WAIT);
    }
}

#[test]
fn callers_that_cannot_finish_do_not_block_the_others() {
    let mut world = World::new(0, 1, vec![Host::new(MS(300), 200)]);
    world.load(Priority::Acquire, 0, 400 * 10, 0..10);
    world.timeout = TTL;
    world.load(Priority::Acquire, 0, 600, 11..11);
    world.timeout = MS(250);
    world.load(Priority::Acquire, 0, 30 * 40, 11..51);
    world.run_until(60);
    world.assert_served(Priority::Acquire, 11..11, 600, TTL);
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

/// The clean-up of a failed acquire ends with polls.
#[test]
fn polls_that_time_out_for_a_stuck_key_do_not_hold_up_the_others() {
    let mut world = World::new(0, 1, vec![Host::new(MS(2), 10_000), Host::stalled()]);
    world.load(Priority::Acquire, 1, 25 * 60, 0..60);
    world.load(Priority::Poll, 1, 25 * 60, 0..60);
    world.load(Priority::Acquire, 0, 50 * 60, 0..60);
    world.run_until(90);
    world.assert_served(Priority::Acquire, 0..60, 50 * 60, MS(100));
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
        policy.end(sent + latency, id, Ending::Answered, 1);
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
    policy.end(START + MS(10), newest, Ending::Answered, 1);
    let has_room =
        policy.windows[0].has_room(START + MS(10), window::INITIAL, START, &policy.needs);
    assert!(!has_room, "one response has raised the limit");
}

#[test]
fn only_an_overload_prevents_copies_for_long() {
    for (requests, is_overload) in [(1, false), (50, true)] {
        let mut policy = Policy::new();
        let first = policy.offer(START, acquire(), || ());
        policy.end(START + MS(10), first, Ending::Answered, 1);
        let offer = |_| policy.offer(START + SECOND, acquire(), || ());
        let ids: Vec<_> = (0..requests).map(offer).collect();
        let answered = START + SECOND * 3;
        for id in ids {
            policy.end(answered, id, Ending::Answered, 1);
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
