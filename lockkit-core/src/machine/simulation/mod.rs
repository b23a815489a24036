//! Runs several state machines against a model store in simulated time.
//!
//! A seed determines a whole schedule: options, network faults, pauses, crashes and cancellations.
//! Assertions name the guarantee in `docs/reference/guarantees.md` that they check. To replay a failure with a
//! trace, run this test with `LOCKKIT_SIMULATION_SEED` set.
//!
//! ```sh
//! LOCKKIT_SIMULATION_SEED=7 cargo test -p lockkit-core --lib guarantees_hold_in_every -- --nocapture
//! ```

mod chain_checks;
mod checks;
mod client;
mod network;
mod script;
mod store;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use fastrand::Rng;

use self::chain_checks::ChainLog;
use self::client::Client;
use self::network::Network;
use self::store::{Kind, Store};
use super::NEVER;
use super::queue::KeyQueue;
use crate::types::BootInstant;

const SCHEDULES: u64 = 100_000;
const CHAIN_SCHEDULES: u64 = 30_000;
const MS: fn(u64) -> Duration = Duration::from_millis;
const TTL: Duration = Duration::from_millis(900);
const START: BootInstant = BootInstant::from_nanos(0);

/// What the schedules did.
#[derive(Default)]
struct Log {
    /// Every input, request and effect, if tracing is enabled.
    trace: Option<Vec<String>>,
    /// The rare situations that occurred at least once.
    covered: BTreeSet<&'static str>,
}

impl Log {
    fn with_trace() -> Self {
        Self { trace: Some(Vec::new()), ..Self::default() }
    }

    fn record(&mut self, now: BootInstant, client: usize, entry: &impl std::fmt::Debug) {
        if let Some(trace) = &mut self.trace {
            trace.push(format!("{:>12.3?} client {client}: {entry:?}", now.since(START)));
        }
    }
}

/// Everything outside the clients.
struct World<'a> {
    now: BootInstant,
    rng: Rng,
    store: Store,
    network: Network,
    /// The queue of each process, with the ids of its clients.
    queues: Vec<KeyQueue<usize>>,
    woken: Vec<usize>,
    chains: ChainLog,
    log: &'a mut Log,
}

fn run(kind: Kind, seed: u64, log: &mut Log) {
    let mut rng = Rng::with_seed(seed);
    let scripts = match kind {
        Kind::HoldersOnly => script::generate(&mut rng),
        _ => script::generate_chains(&mut rng, kind),
    };
    let queues = scripts.iter().map(|_| KeyQueue::default()).collect();
    let scripts = scripts.into_iter().enumerate();
    let mut clients: Vec<_> =
        scripts.map(|(id, script)| Client::new(id, script, rng.u64(..))).collect();
    let mut world = World {
        now: START,
        store: Store::new(kind, &mut rng),
        rng,
        network: Network::default(),
        queues,
        woken: Vec::new(),
        chains: ChainLog::default(),
        log,
    };
    for _ in 0..20_000 {
        let next = clients.iter().map(|client| client.next_step_at(&world));
        world.now = next.fold(world.network.next_arrival(), Ord::min);
        if world.now == NEVER {
            return clients.iter().for_each(Client::check_finished);
        }
        world.deliver_requests();
        for client in &mut clients {
            client.step(&mut world);
        }
        chain_checks::record_wipe(&mut clients, &world);
        checks::check_exclusion(&clients, world.now);
        chain_checks::check_predecessors(&clients, &world);
        clients.iter().for_each(|client| client.check_state(&world));
    }
    panic!("guarantee 2: the claims never finish");
}

/// Runs `count` schedules, and checks that they cover the rare `situations`.
fn check_schedules(kind: Kind, count: u64, situations: &[&str]) {
    if let Ok(seed) = std::env::var("LOCKKIT_SIMULATION_SEED") {
        let seed = seed.parse().expect("LOCKKIT_SIMULATION_SEED must be a number");
        let mut log = Log::with_trace();
        let result = catch_unwind(AssertUnwindSafe(|| run(kind, seed, &mut log)));
        println!("{}", log.trace.unwrap().join("\n"));
        return assert!(result.is_ok(), "seed {seed} failed");
    }

    let mut log = Log::default();
    for seed in 0..count {
        let result = catch_unwind(AssertUnwindSafe(|| run(kind, seed, &mut log)));
        assert!(result.is_ok(), "replay with LOCKKIT_SIMULATION_SEED={seed}");
    }
    for situation in situations {
        assert!(log.covered.contains(situation), "no schedule covers `{situation}`");
    }
}

#[test]
fn guarantees_hold_in_chains_on_a_fifo_store() {
    check_schedules(Kind::Fifo, CHAIN_SCHEDULES, &chain_checks::SITUATIONS);
}

#[test]
fn guarantees_hold_in_chains_on_a_store_without_a_queue() {
    check_schedules(Kind::Chains, CHAIN_SCHEDULES, &chain_checks::SITUATIONS);
}

#[test]
fn guarantees_hold_in_every_schedule() {
    let losses = ["expired", "gone", "session_ended", "max_hold"];
    let others = [
        "cancelled",
        "lingered",
        "swept a late attempt",
        "release abandoned",
        "re-entered",
        "acquired on a slow store",
        "lost with a stop margin",
        "lost with the default margin",
    ];
    check_schedules(Kind::HoldersOnly, SCHEDULES, &[&losses[..], &others].concat());
}

#[test]
fn a_seed_determines_its_schedule() {
    let trace = |seed| {
        let mut log = Log::with_trace();
        run(Kind::HoldersOnly, seed, &mut log);
        log.trace
    };
    for seed in 0..100 {
        assert_eq!(trace(seed), trace(seed));
        assert_ne!(trace(seed), trace(seed + 1));
    }
}
