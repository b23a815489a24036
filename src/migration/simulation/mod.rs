//! A seeded simulation of whole migrations, with the real contender and cut-over against model stores.
//!
//! An operator restarts three instances one at a time, forwards and backwards through the phases.
//! Requests are lost or arrive late, instances are paused and killed, and the stores lose the
//! cut-over record. `LOCKKIT_SIMULATION_SEED` replays one schedule.

mod instance;
mod stop_margin;
mod store;

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::support::Mutex;
use lockkit_core::{Attempt, Claim, Deadline, DistributedLock, FenceOffset, Key, Mode, Stage};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use self::instance::History;
use self::store::{OP_TIMEOUT, Store, TTL, World};
use super::{Migration, Side};

const SCHEDULES: u64 = 2_000;

/// How often a schedule enters and leaves the migrating phase.
const ROUNDS: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scenario {
    /// One store at a time loses the record.
    Supported,
    BothStoresLoseTheRecord,
    PlainUrlChange,
}

struct Fleet {
    world: World,
    stores: [Store; 2],
    history: Arc<Mutex<History>>,
    instances: [Option<JoinHandle<()>>; 3],
}

impl Fleet {
    fn migration(&self, offsets: [FenceOffset; 2]) -> Migration {
        let [old, new] =
            Side::BOTH.map(|side| side.of(self.stores.each_ref()).client(side.of(offsets)));
        Migration::new(old, new, None).unwrap()
    }

    /// Kills and restarts each instance with a client from `open`.
    async fn roll_out(&mut self, open: impl Fn(&Self) -> Arc<dyn DistributedLock>) {
        for index in 0..self.instances.len() {
            let run = instance::run(open(self), self.world.clone(), Arc::clone(&self.history));
            if let Some(previous) = self.instances[index].replace(tokio::spawn(run)) {
                previous.abort();
                assert!(previous.await.unwrap_err().is_cancelled(), "an instance panicked");
            }
            self.wait_for_grants().await;
        }
    }

    async fn wait_for_grants(&self) {
        let target = self.history.lock().grants + 3;
        let limit = self.world.now() + TTL * 100;
        while self.history.lock().grants < target {
            assert!(self.world.now() < limit, "no instance acquires the lock");
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Repeats the command until it succeeds, each time in a new process.
    async fn switch_to(&self, target: Side, offsets: [FenceOffset; 2]) -> FenceOffset {
        loop {
            let fences = self.stores.each_ref().map(|store| store.state.lock().last_fence);
            let stores = self.migration(offsets).stores;
            match stores.switch_to(target, fences, Deadline::after(OP_TIMEOUT)).await {
                Ok(source) if source.store == target => return source.offset,
                Ok(source) => panic!("the command succeeded, but the source is {source:?}"),
                Err(error) => assert!(error.is_retryable(), "{error}"),
            }
            self.world.sleep_up_to(TTL).await;
        }
    }

    async fn operate(&mut self, scenario: Scenario) {
        let mut side = Side::Old;
        let mut offsets = [FenceOffset::ZERO; 2];
        let mut offset = FenceOffset::ZERO;
        for _ in 0..ROUNDS {
            self.roll_out(|fleet| side.of(fleet.stores.each_ref()).client(offset)).await;
            if scenario == Scenario::PlainUrlChange {
                side = side.other();
                continue;
            }
            // The old URL keeps the offset of a rollback. The new URL may keep that of the cut-over.
            match side {
                Side::Old => offsets = [offset, FenceOffset::ZERO],
                Side::New if scenario == Scenario::Supported && self.world.percent(50) => {
                    offsets[1] = offset;
                }
                Side::New => {}
            }
            self.roll_out(|fleet| Arc::new(fleet.migration(offsets))).await;
            while self.world.percent(60) {
                side = side.other();
                offset = self.switch_to(side, offsets).await;
                self.wait_for_grants().await;
            }
        }
    }
}

/// Erases the record in one store, and waits until it has been written again.
async fn lose_records(world: World, stores: [Store; 2], scenario: Scenario) {
    loop {
        sleep(TTL * 3).await;
        world.sleep_up_to(TTL * 3).await;
        let (first, second) = if world.percent(50) { (0, 1) } else { (1, 0) };
        let lost = std::mem::take(&mut stores[first].state.lock().watermark);
        if scenario == Scenario::BothStoresLoseTheRecord {
            stores[second].state.lock().watermark = 0;
            continue;
        }
        while stores[first].state.lock().watermark < lost {
            sleep(TTL).await;
        }
    }
}

/// Returns the first violation in the schedule.
fn simulate(seed: u64, scenario: Scenario) -> Option<String> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true).build().unwrap().block_on(async {
        let world = World::new(seed);
        let stores = [Store::new(&world), Store::new(&world)];
        tokio::spawn(lose_records(world.clone(), stores.clone(), scenario));
        let mut fleet =
            Fleet { world, stores, history: Arc::default(), instances: Default::default() };
        fleet.operate(scenario).await;
        let mut instances = fleet.instances.iter().flatten();
        assert!(!instances.any(JoinHandle::is_finished), "an instance panicked");
        fleet.history.lock().violation.take()
    })
}

#[test]
fn holders_exclude_each_other_and_fencing_tokens_increase() {
    let replay = std::env::var("LOCKKIT_SIMULATION_SEED").ok().map(|seed| seed.parse().unwrap());
    for seed in replay.map_or(0..SCHEDULES, |seed| seed..seed + 1) {
        let result = std::panic::catch_unwind(|| simulate(seed, Scenario::Supported));
        let violation = result.unwrap_or_else(|_| Some("see the panic above".to_owned()));
        assert_eq!(violation, None, "LOCKKIT_SIMULATION_SEED={seed}");
    }
}

/// The schedules above seldom show a lease that is slightly too long, because of its drift margin.
#[tokio::test(start_paused = true)]
async fn a_lease_ends_before_either_store_frees_the_claim() {
    let mut grants = 0;
    for seed in 0..20 {
        let world = World::new(seed);
        let stores = [Store::new(&world), Store::new(&world)];
        let [old, new] = stores.each_ref().map(|store| store.client(FenceOffset::ZERO));
        let migration = Migration::new(old, new, None).unwrap();
        let claim = Claim::new(Key::new("stock").unwrap(), Mode::Exclusive, TTL);
        let attempt =
            migration.contend(claim).attempt(Stage::Try, Deadline::after(OP_TIMEOUT)).await;
        let Ok(Attempt::Granted { lease, .. }) = attempt else { continue };
        grants += 1;
        for store in &stores {
            let (.., expires) = store.state.lock().holder.unwrap();
            assert!(lease.sent + lease.ttl <= expires, "seed {seed}: the lease outlasts a claim");
        }
    }
    assert!(grants > 0);
}

#[test]
fn a_plain_url_change_fails() {
    let mut violations = (0..50).filter_map(|seed| simulate(seed, Scenario::PlainUrlChange));
    assert!(violations.any(|violation| violation == "two holders"));
}

/// The documented limit: a restarted client cannot know of a cut-over that neither store has.
#[test]
fn losing_the_record_in_both_stores_can_lower_tokens_but_keeps_exclusion() {
    let scenario = Scenario::BothStoresLoseTheRecord;
    let violations: Vec<_> = (0..50).filter_map(|seed| simulate(seed, scenario)).collect();
    assert!(!violations.is_empty());
    assert!(
        violations.iter().all(|violation| violation.contains("fencing token")),
        "{violations:?}"
    );
}
