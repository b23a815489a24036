//! Runs the real driver under *open-loop* traffic: calls arrive at random times, and do not wait for
//! earlier ones. The *capacity* of a key is the rate at which it serves a short queue.
//!
//! Most tests run a sample of their scenarios. `LOCKKIT_TRAFFIC_ROUNDS=1`, as in the full tier, runs all
//! of them, and a higher number repeats each with further seeds. A few of those miss a limit: if the
//! groups of readers happen to be small, or if only some clients hold waiters back from a FIFO store.

mod chains;
mod free_keys;
mod order;
mod own_release;
mod places;
mod polls;
mod sale;
mod scenario;
mod store;

use std::num::NonZeroU32;
use std::ops::Range;
use std::time::Duration;

use lockkit_core::Mode;

use self::scenario::{Api, Disturbance, END, History, Patience, Scenario, TIMEOUT};
use self::store::{Kind, excludes};
use crate::common::MS;

/// The period over which a rate is measured, in round trips.
const WINDOW: u32 = 2 * TIMEOUT;

const ROUNDS_VARIABLE: &str = "LOCKKIT_TRAFFIC_ROUNDS";

/// Each store and each kind of caller, once on one client and once on several.
const SAMPLE: [(Kind, Patience, usize); 6] = [
    (Kind::Unordered, Patience::Dropped, 1),
    (Kind::Unordered, Patience::Timeout, 3),
    (Kind::ReadsFirst, Patience::Timeout, 1),
    (Kind::ReadsFirst, Patience::MixedTimeouts, 3),
    (Kind::Fifo, Patience::MixedTimeouts, 1),
    (Kind::Fifo, Patience::Dropped, 3),
];

type Verdict = Result<(), String>;

/// Every combination of a store and a kind of caller, on one client and on several. The seed
/// determines the rest.
fn scenarios(api: Api) -> Vec<Scenario> {
    use Disturbance::{LatencyStep, Stall, Writer};
    let rounds = std::env::var(ROUNDS_VARIABLE).map_or(1, |n| n.parse().unwrap());
    let mut scenarios = Vec::new();
    for kind in [Kind::Unordered, Kind::ReadsFirst, Kind::Fifo].repeat(rounds) {
        for patience in [Patience::Timeout, Patience::MixedTimeouts, Patience::Dropped] {
            for clients in [1, 3] {
                let seed = scenarios.len() as u64;
                let mut random = fastrand::Rng::with_seed(seed);
                let round_trip = random.choice([MS(2), MS(20), MS(20)]).unwrap();
                let hold = random.choice([MS(2), round_trip * 2]).unwrap();
                let disturbance = random.choice([Writer, Stall, LatencyStep]).unwrap();
                let disturbed_for = random.choice([TIMEOUT / 3, TIMEOUT * 3 / 2]).unwrap();
                scenarios.push(Scenario {
                    kind,
                    api,
                    patience,
                    clients,
                    round_trip,
                    hold,
                    disturbance,
                    disturbed_for,
                    seed,
                });
            }
        }
    }
    scenarios
}

fn sample(api: Api) -> Vec<Scenario> {
    let mut scenarios = scenarios(api);
    if std::env::var_os(ROUNDS_VARIABLE).is_none() {
        scenarios.retain(|each| SAMPLE.contains(&(each.kind, each.patience, each.clients)));
    }
    scenarios
}

fn check(api: Api) {
    check_scenarios(sample(api));
}

fn check_scenarios(scenarios: Vec<Scenario>) {
    let mut failures = Vec::new();
    for scenario in scenarios {
        let api = scenario.api;
        // These calls are served together, so no load is too high for the key.
        let is_unlimited = matches!(api, Api::Acquire(Mode::Shared) | Api::SingleFlight);
        let api = if is_unlimited { Api::Acquire(Mode::Exclusive) } else { api };
        let reference = Scenario { api, ..scenario }.run_with_short_queue();
        let capacity = reference.rate(&scenario.span(0..END));
        for load in [0.5, 2.0, 10.0] {
            let history = scenario.run_with_arrivals(capacity * load);
            let mut verdicts = vec![check_evidence(&history)];
            if load < 1.0 || is_unlimited {
                verdicts.push(check_all_are_served(&scenario, &history));
            } else {
                verdicts.push(check_rate(&scenario, &history, &reference));
                verdicts.push(check_starvation(&scenario, &history));
                verdicts.push(check_cost(&scenario, &history, &reference));
            }
            for failure in verdicts.into_iter().filter_map(Result::err) {
                failures.push(format!("{scenario:?} at {load} times {capacity:.0}/s: {failure}"));
            }
        }
    }
    assert!(failures.is_empty(), "{} checks failed:\n{}", failures.len(), failures.join("\n"));
}

/// If the disturbance is longer than the timeout, only the calls that arrive before its end may fail.
fn check_all_are_served(scenario: &Scenario, history: &History) -> Verdict {
    let outage = outage(scenario, history);
    let is_long = outage.end - outage.start > scenario.round_trip * TIMEOUT;
    let is_excused =
        |time: &Range<Duration>| is_long && time.start < outage.end && time.end > outage.start;
    match history.calls.iter().filter(|call| !call.is_served() && !is_excused(&call.time)).count() {
        0 => Ok(()),
        failed => Err(format!("{failed} of {} calls failed below capacity", history.calls.len())),
    }
}

/// A call that is refused as busy must have met conflicting claims in the second half of its wait.
fn check_evidence(history: &History) -> Verdict {
    for call in &history.calls {
        let Some(Err(error)) = &call.result else { continue };
        let recently = (call.time.start + call.time.end) / 2..call.time.end;
        let first = history.calls.partition_point(|other| other.time.end < recently.start);
        let others = history.calls[first..]
            .iter()
            .filter(|other| !std::ptr::eq(*other, call) && other.time.start <= recently.end);
        if error.is_busy() && !excludes(others.map(|other| other.mode), call.mode) {
            return Err(format!("a free key was reported as busy at {:?}", call.time.end));
        }
    }
    Ok(())
}

/// The time in which the disturbance itself prevents grants.
fn outage(scenario: &Scenario, history: &History) -> Range<Duration> {
    let planned = scenario.disturbed();
    match scenario.disturbance {
        Disturbance::Stall => planned,
        Disturbance::LatencyStep => planned.start..planned.start,
        Disturbance::Writer => {
            let writer = history.calls.iter().find(|call| call.client == scenario.clients).unwrap();
            writer.time.end - (planned.end - planned.start)..writer.time.end
        }
    }
}

/// Callers must get the key at 80 % of its capacity, and in time to finish their work.
fn check_rate(scenario: &Scenario, history: &History, reference: &History) -> Verdict {
    let time = scenario.span(0..END);
    let capacity = reference.rate(&time);
    let outage = outage(scenario, history);
    let served = history.calls.iter().filter(|call| call.is_served());
    let finished: Vec<_> = served.map(|call| call.time.end).collect();
    // A holder that is dropped looks like one that has finished. A FIFO store must keep its order until
    // waiters are dropped too, so the first of these callers get their grants, but cannot finish.
    if scenario.kind.is_fifo() && scenario.patience == Patience::Dropped {
        check_windows(scenario, &outage, &history.grants, reference.grant_rate(&time), WINDOW)?;
        return check_windows(scenario, &outage, &finished, capacity, END - WINDOW);
    }
    check_windows(scenario, &outage, &finished, capacity, WINDOW)
}

/// Every window of `length` round trips must contain enough of the `times`.
fn check_windows(
    scenario: &Scenario,
    outage: &Range<Duration>,
    times: &[Duration],
    capacity: f64,
    length: u32,
) -> Verdict {
    for start in (0..=END - length).step_by(10) {
        let mut window = scenario.span(start..start + length);
        let possible = capacity * (window.end - window.start).as_secs_f64();
        // The window is extended by the time of the outage.
        if window.start < outage.end && window.end > outage.start {
            window.end += outage.end - outage.start.max(window.start);
        }
        if window.end > scenario.round_trip * END {
            break;
        }
        let served = times.iter().filter(|time| window.contains(time)).count();
        if (served as f64) < possible * 0.8 {
            return Err(format!(
                "the key was granted {served} of {possible:.0} times in {window:?}"
            ));
        }
    }
    Ok(())
}

/// Each client gets half of its share, and a call without a timeout is served during the traffic.
fn check_starvation(scenario: &Scenario, history: &History) -> Verdict {
    let time = scenario.span(0..END);
    let mut unlimited = history.calls.iter().filter(|call| call.patience == Patience::Unlimited);
    if let Some(call) = unlimited.find(|call| !call.is_served() || call.time.end > time.end) {
        return Err(format!("a call without a timeout starved: {call:?}"));
    }

    let share = |client| history.served(&time).filter(|call| call.client == client).count();
    let shares: Vec<_> = (0..scenario.clients).map(share).collect();
    if shares.iter().any(|share| share * scenario.clients * 2 < shares.iter().sum()) {
        return Err(format!("a client starved: {shares:?}"));
    }
    Ok(())
}

fn check_cost(scenario: &Scenario, history: &History, reference: &History) -> Verdict {
    let time = scenario.span(END / 2..END);
    let cost = history.requests_per_grant(&time);
    let usual = reference.requests_per_grant(&time);
    if cost > usual * 2.0 {
        return Err(format!("a grant took {cost:.1} requests, and {usual:.1} with a short queue"));
    }
    Ok(())
}

/// The other calls build on this one, so it always runs every scenario.
#[test]
fn an_exclusive_key_is_used() {
    check_scenarios(scenarios(Api::Acquire(Mode::Exclusive)));
}

fn with_chains(scenarios: impl IntoIterator<Item = Scenario>) -> Vec<Scenario> {
    let convert = |scenario: Scenario| match scenario.kind {
        Kind::Unordered => Some(Scenario { kind: Kind::UnorderedWithChains, ..scenario }),
        Kind::Fifo => Some(Scenario { kind: Kind::FifoWithChains, ..scenario }),
        _ => None,
    };
    scenarios.into_iter().filter_map(convert).collect()
}

#[test]
fn an_exclusive_key_is_used_in_chains() {
    check_scenarios(with_chains(sample(Api::Acquire(Mode::Exclusive))));
}

#[test]
fn chains_of_writers_let_the_readers_of_their_client_in() {
    let scenarios = sample(Api::ReadersAndWriters).into_iter();
    check_scenarios(with_chains(scenarios.filter(|scenario| scenario.clients == 1)));
}

/// With these times, equal pauses would let two clients take the key from each other for seconds.
#[test]
fn two_clients_do_not_shut_out_a_third() {
    check_scenarios(vec![Scenario {
        kind: Kind::ReadsFirst,
        api: Api::Acquire(Mode::Exclusive),
        patience: Patience::Timeout,
        clients: 3,
        round_trip: MS(20),
        hold: MS(2),
        disturbance: Disturbance::Writer,
        disturbed_for: 150,
        seed: 79,
    }]);
}

#[test]
fn a_key_is_used_by_callers_with_owners() {
    check(Api::WithOwner);
}

#[test]
fn readers_are_served_together() {
    check(Api::Acquire(Mode::Shared));
}

#[test]
fn a_key_is_used_by_readers_and_writers() {
    check(Api::ReadersAndWriters);
}

#[test]
fn permits_are_used() {
    check(Api::Acquire(Mode::Permit { limit: NonZeroU32::new(3).unwrap() }));
}

#[test]
fn the_keys_of_a_pool_are_used() {
    check(Api::Any);
}

#[test]
fn keys_that_are_acquired_together_are_used() {
    check(Api::All);
}

#[test]
fn a_cache_entry_is_filled() {
    check(Api::SingleFlight);
}

#[test]
fn the_tower_layer_serves_requests() {
    check(Api::Tower);
}
