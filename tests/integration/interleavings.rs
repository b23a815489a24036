//! The recipes in simulated time, on a store that delays or fails each request as a seed decides.
//! Their requests therefore interleave in many orders, and every result must still be correct.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use conformance_tests::faulty::{Fault, Faulty, Op};
use futures_util::future::join_all;
use lockkit::{
    Cursor, DistributedLock, Error, JobOutcome, JobState, Key, LockExt, Page, Request, Result,
};
use lockkit_core::testing::{TestLock, core_on_clock_of};
use lockkit_core::{
    Admin, AdminOps, Claim, Contender, Core, Deadline, Holder, LeaseKind, Settings, Stage,
};
use tokio::time::sleep;

const SEEDS: u64 = 200;
const MAX_DELAY_MS: u64 = 60;
const MINUTE: Duration = Duration::from_secs(60);

/// One store, and the source of all random choices.
#[derive(Debug, Clone)]
struct Simulation {
    seed: u64,
    store: TestLock,
    rng: Arc<Mutex<fastrand::Rng>>,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        // The recipes take their jitter and the order of a pool from this thread's generator.
        fastrand::seed(seed);
        Self { seed, store: TestLock::new(), rng: Arc::new(Mutex::new(fastrand::Rng::new())) }
    }

    /// With every other seed, requests also fail.
    fn is_lossy(&self) -> bool {
        self.seed % 2 == 1
    }

    fn below(&self, limit: u64) -> u64 {
        self.rng.lock().unwrap().u64(..limit)
    }

    async fn pause(&self, max_ms: u64) {
        sleep(Duration::from_millis(self.below(max_ms))).await;
    }

    fn next_fault(&self) -> Fault {
        let delay = Duration::from_millis(self.below(MAX_DELAY_MS));
        match self.below(20) {
            0 if self.is_lossy() => Fault::Refuse,
            1 if self.is_lossy() => Fault::LoseAnswer,
            choice if choice < 10 => Fault::Delay(delay),
            _ => Fault::DelayAnswer(delay),
        }
    }

    fn client(&self) -> Client {
        self.client_with(LeaseKind::Expires, Vec::new())
    }

    fn client_with(&self, lease: LeaseKind, failing_keys: Vec<&'static str>) -> Client {
        let mut capabilities = self.store.core().capabilities().clone();
        capabilities.lease = lease;
        capabilities.distributed = true;
        let core = core_on_clock_of(self.store.core(), capabilities, Settings::default());
        Client { simulation: self.clone(), core, failing_keys }
    }
}

/// A client whose requests are subject to the simulation's faults.
#[derive(Debug, Clone)]
struct Client {
    simulation: Simulation,
    core: Core,
    /// Every attempt on these keys fails.
    failing_keys: Vec<&'static str>,
}

impl Client {
    /// Like [`Faulty`], for the requests that belong to no claim.
    async fn send<T>(&self, request: impl Future<Output = Result<T>>) -> Result<T> {
        let fault = self.simulation.next_fault();
        match fault {
            Fault::Refuse => return Err(Error::unavailable("the request was not sent")),
            Fault::Delay(delay) => sleep(delay).await,
            _ => {}
        }
        let response = request.await;
        match fault {
            Fault::LoseAnswer => return Err(Error::unavailable("the response was lost")),
            Fault::DelayAnswer(delay) => sleep(delay).await,
            _ => {}
        }
        response
    }
}

impl DistributedLock for Client {
    fn core(&self) -> &Core {
        &self.core
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        let faulty = Faulty::new(Arc::new(self.simulation.store.clone()));
        let attempts = [Stage::Try, Stage::First, Stage::Wait].map(Op::Attempt);
        for op in attempts.into_iter().chain([Op::Renew, Op::Release]) {
            if attempts.contains(&op) && self.failing_keys.contains(&claim.key.as_str()) {
                faulty.every(op, Fault::Refuse);
            } else {
                (0..4).for_each(|_| faulty.next(op, self.simulation.next_fault()));
            }
        }
        faulty.contend(claim)
    }

    fn admin(&self) -> Option<Arc<dyn Admin>> {
        Some(Arc::new(self.clone()).into_admin(&self.core))
    }
}

impl AdminOps for Client {
    async fn ping(&self, _: Deadline) -> Result<()> {
        Ok(())
    }

    async fn inspect(&self, key: &Key, _: Deadline) -> Result<Option<Holder>> {
        self.send(self.simulation.store.inspect(key)).await
    }

    async fn watermark(&self, name: &Key, _: Deadline) -> Result<u64> {
        self.send(self.simulation.store.administer().watermark(name)).await
    }

    async fn raise_watermark(&self, name: &Key, value: u64, _: Deadline) -> Result<()> {
        self.send(self.simulation.store.administer().raise_watermark(name, value)).await
    }

    async fn raise_watermarks(&self, raises: &[(Key, u64)], _: Deadline) -> Result<()> {
        self.send(self.simulation.store.administer().raise_watermarks(raises)).await
    }

    async fn raise_watermark_from(
        &self,
        name: &Key,
        expected: u64,
        value: u64,
        _: Deadline,
    ) -> Result<bool> {
        let store = self.simulation.store.administer();
        self.send(store.raise_watermark_from(name, expected, value)).await
    }

    async fn held(&self, keys: &[Key], _: Deadline) -> Result<Vec<bool>> {
        self.send(self.simulation.store.administer().held(keys)).await
    }

    async fn list_watermarks(&self, prefix: &str, _: Option<&Cursor>, _: Deadline) -> Result<Page> {
        let names = self.send(self.simulation.store.administer().list_watermarks(prefix)).await?;
        Ok(Page::new(names, None))
    }
}

/// Work that must never run twice at once.
#[derive(Default)]
struct Work {
    is_running: AtomicBool,
    started: AtomicU32,
    succeeded: AtomicU32,
}

impl Work {
    /// Fails the first `failures` runs.
    async fn run(&self, simulation: &Simulation, failures: u32) -> Result<()> {
        let seed = simulation.seed;
        assert!(!self.is_running.swap(true, Ordering::Relaxed), "seed {seed}: two runs at once");
        let number = self.started.fetch_add(1, Ordering::Relaxed);
        simulation.pause(2000).await;
        self.is_running.store(false, Ordering::Relaxed);
        if number < failures {
            return Err(Error::permission("deliberate failure"));
        }
        self.succeeded.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn successes(&self) -> u32 {
        self.succeeded.load(Ordering::Relaxed)
    }
}

/// Calls `any` on a pool of free, held and failing keys, and returns the kind of its result.
async fn check_pool(
    simulation: &Simulation,
    lease: LeaseKind,
    request: fn(&str) -> Request,
) -> &'static str {
    let keys = ["a", "b", "c"];
    let mut held = Vec::new();
    let mut free = Vec::new();
    let mut failing = Vec::new();
    for key in keys {
        match simulation.below(6) {
            0 => free.push(key),
            1 => failing.push(key),
            _ => held.push(simulation.store.acquire(key).await.unwrap()),
        }
    }
    let client = simulation.client_with(lease, failing.clone());
    let result = client.any(keys.map(request)).await;
    let context = format!(
        "seed {}, {lease:?}, {:?}: {result:?} with {free:?} free and {failing:?} failing",
        simulation.seed,
        request("key"),
    );
    // The claim of a request that lost its response can briefly block a free key.
    let is_lossy = simulation.is_lossy();
    let kind = match &result {
        Ok(guard) => {
            assert!(free.contains(&guard.key().as_str()), "a wrong grant; {context}");
            "granted"
        }
        Err(error) if error.is_busy() => {
            let is_correct = failing.is_empty() && (free.is_empty() || is_lossy);
            assert!(is_correct, "the pool was reported as busy; {context}");
            "busy"
        }
        Err(error) => {
            let is_correct = error.is_retryable() && (!failing.is_empty() || is_lossy);
            assert!(is_correct, "a healthy pool failed; {context}");
            "failed"
        }
    };
    drop((result, held));
    // Well within the TTL, so only a release can have freed the keys.
    sleep(Duration::from_secs(10)).await;
    for key in keys {
        let holder = simulation.store.inspect(&Key::new(key).unwrap()).await.unwrap();
        assert!(holder.is_none(), "`{key}` is still held; {context}");
    }
    kind
}

#[tokio::test(start_paused = true)]
async fn a_pool_is_busy_only_if_every_key_is() {
    let requests: [fn(&str) -> Request; 3] = [
        |key| Request::new(key).timeout(Duration::ZERO),
        |key| Request::new(key).attempts(NonZeroU32::MIN),
        |key| Request::new(key),
    ];
    for lease in [LeaseKind::Expires, LeaseKind::Connection] {
        for request in requests {
            let mut seen = BTreeSet::new();
            for seed in 0..SEEDS / 2 {
                seen.insert(check_pool(&Simulation::new(seed), lease, request).await);
            }
            assert_eq!(Vec::from_iter(seen), ["busy", "failed", "granted"]);
        }
    }
}

/// Calls a job until it has succeeded. The pause lets a listing see one attempt at a time.
async fn call_job(simulation: &Simulation, work: &Work) {
    let client = simulation.client();
    loop {
        simulation.pause(300).await;
        match client.once_per("job", MINUTE * 60, |_| work.run(simulation, 1)).await {
            Ok(JobOutcome::Ran(()) | JobOutcome::AlreadyDone { .. }) => {
                return assert_eq!(work.successes(), 1, "seed {}: runs", simulation.seed);
            }
            Ok(JobOutcome::RunningElsewhere) | Err(_) => sleep(MINUTE / 6).await,
        }
    }
}

/// Lists the job until it has succeeded, and returns the states that it had.
async fn monitor_job(simulation: &Simulation, work: &Work) -> Vec<JobState> {
    let client = simulation.client();
    let mut states = Vec::new();
    while states.last() != Some(&JobState::Succeeded) {
        simulation.pause(300).await;
        let jobs = client.jobs("").await.unwrap_or_default();
        let Some(job) = jobs.first() else { continue };
        let is_correct = match job.state {
            JobState::Crashed => false,
            JobState::Succeeded => work.successes() == 1,
            JobState::Failed => work.started.load(Ordering::Relaxed) > 0,
            _ => true,
        };
        assert!(is_correct, "seed {}: the job was listed as {:?}", simulation.seed, job.state);
        states.push(job.state);
    }
    states
}

#[tokio::test(start_paused = true)]
async fn a_job_succeeds_once_and_is_never_listed_as_crashed() {
    let mut seen = Vec::new();
    for seed in 0..SEEDS / 2 {
        let simulation = Simulation::new(seed);
        let work = Work::default();
        let callers = join_all([(); 3].map(|()| call_job(&simulation, &work)));
        let both = async { tokio::join!(callers, monitor_job(&simulation, &work)) };
        seen.extend(tokio::time::timeout(MINUTE * 30, both).await.unwrap().1);
    }
    for state in [JobState::Running, JobState::Failed] {
        assert!(seen.contains(&state), "no seed produced {state:?}");
    }
}

/// From the second period on, a call records its attempt beside its conclusive read. The callers wait for
/// the key, so most of them have read the record before another one ran the job.
#[tokio::test(start_paused = true)]
async fn a_call_that_comes_too_late_leaves_the_record_of_the_run() {
    for seed in 0..SEEDS / 2 {
        let simulation = &Simulation::new(seed);
        let work = &Work::default();
        let call = async |client: Client| {
            simulation.pause(300).await;
            let request = || Request::new("job").timeout(MINUTE);
            while client
                .once_per(request(), MINUTE * 60, |_| work.run(simulation, 0))
                .await
                .is_err()
            {}
        };
        for period in 1..=3 {
            join_all([(); 3].map(|()| call(simulation.client()))).await;
            assert_eq!(work.successes(), period, "seed {seed}: runs");
            let state = simulation.store.jobs("").await.unwrap()[0].state;
            assert_eq!(state, JobState::Succeeded, "seed {seed}");
            sleep(MINUTE * 60).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn overlapping_sets_of_keys_neither_deadlock_nor_overlap() {
    const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
    for seed in 0..SEEDS {
        let simulation = &Simulation::new(seed);
        let works = &KEYS.map(|_| Work::default());
        let hold = async |client: &Client| {
            let chosen: Vec<_> = (0..KEYS.len()).filter(|_| simulation.below(3) > 0).collect();
            let requests =
                chosen.iter().map(|index| Request::new(KEYS[*index]).timeout(MINUTE * 5));
            let guards = client.all(requests).await;
            let _guards = guards.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            join_all(chosen.iter().map(|index| works[*index].run(simulation, 0))).await;
        };
        let clients = [(); 3].map(|()| simulation.client());
        join_all(clients.iter().cycle().take(6).map(hold)).await;

        // Well within the TTL, so only a release can have freed the keys.
        sleep(Duration::from_secs(10)).await;
        assert_eq!(simulation.store.list("", None).await.unwrap().keys, [], "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_cache_entry_is_filled_once() {
    for seed in 0..SEEDS {
        let simulation = &Simulation::new(seed);
        let work = &Work::default();
        let read = async |client: &Client| {
            let lookup = || async {
                let entry = (work.successes() > 0).then_some(());
                simulation.pause(MAX_DELAY_MS).await;
                Ok(entry)
            };
            let request = Request::new("entry").timeout(MINUTE);
            client.single_flight(request, lookup, |_| work.run(simulation, 1)).await
        };
        let clients = [simulation.client(), simulation.client()];
        let results = join_all(clients.iter().cycle().take(6).map(read)).await;
        assert_eq!(work.successes(), 1, "seed {seed}: fills");
        assert_eq!(results.iter().filter(|result| result.is_err()).count(), 1, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn leaders_and_holders_of_several_keys_take_turns() {
    for seed in 0..SEEDS {
        let simulation = &Simulation::new(seed);
        let work = &Work::default();
        let lead = async || simulation.client().lead("a", |_| work.run(simulation, 0)).await?;
        let hold = async |keys: [&str; 2]| {
            let requests = keys.map(|key| Request::new(key).timeout(MINUTE));
            let _guards = simulation.client().all(requests).await?;
            work.run(simulation, 0).await
        };
        let result = tokio::try_join!(lead(), lead(), hold(["a", "b"]), hold(["b", "a"]));
        assert!(result.is_ok() && work.successes() == 4, "seed {seed}: {result:?}");
    }
}
