//! Runs a chaos test: starts the workers, injects faults and checks the history.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use lockkit_core::BootInstant;
use lockkit_core::support::SHORT_GRACE_PERIOD;

use super::checker::{RunContext, SLACK, Violation, check, count_declared_overlaps};
use super::child::ChildConfig;
use super::fault::{self, Fault, FaultContext, FaultLog};
use super::process::{History, Message, Process, receive_until};
use super::record::Outcome;
use super::timeline;

/// How long to wait for the next message from any worker, including during shutdown.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// How far a run may exceed its configured duration on a loaded machine.
const MAX_OVERRUN: Duration = Duration::from_secs(240);

/// The pause before each fault, in milliseconds.
const PAUSE: std::ops::Range<u64> = 300..1_200;

/// One in this many faults does not wait for the grace period of the previous one.
const FAULTS_PER_HURRIED_FAULT: usize = 3;

const PROGRESS_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A chaos test, in which worker processes acquire locks while faults are injected.
#[derive(Debug)]
#[must_use]
pub struct ChaosTest<'a> {
    urls: Vec<String>,
    ttl: Duration,
    passes: usize,
    min_duration: Duration,
    seed: Option<u64>,
    subject: &'static str,
    global_fences: bool,
    volatile: Option<fn(&str) -> bool>,
    short_grace_period: Option<Duration>,
    faults: Vec<Vec<Fault<'a>>>,
}

impl<'a> ChaosTest<'a> {
    /// Creates a test with one worker process per URL. `ttl` must match the TTL that the URLs or
    /// the backend's defaults set.
    pub fn new(urls: Vec<String>, ttl: Duration) -> Self {
        Self {
            urls,
            ttl,
            passes: 0,
            min_duration: Duration::ZERO,
            seed: None,
            subject: "-",
            global_fences: false,
            volatile: None,
            short_grace_period: None,
            faults: Vec::new(),
        }
    }

    /// Makes the workers connect through the registered [`Subject`](crate::Subject) with this name.
    pub(crate) fn on(mut self, subject: &'static str) -> Self {
        self.subject = subject;
        self
    }

    /// Sets the seed, to repeat the random choices of an earlier run.
    pub fn seed(mut self, seed: u64) -> Self {
        self.seed = Some(seed);
        self
    }

    /// Runs for at least `time`, without waiting for every fault to be injected.
    pub fn lasting(mut self, time: Duration) -> Self {
        self.min_duration = time;
        self
    }

    /// Runs until at least `passes` acquires have been granted.
    pub fn passes(mut self, passes: usize) -> Self {
        self.passes = passes;
        self
    }

    /// Requires fencing tokens to be unique across all keys.
    pub fn global_fencing_tokens(mut self) -> Self {
        self.global_fences = true;
        self
    }

    /// Marks the claims of matching keys as volatile: they are tied to a connection or stored only
    /// in memory. A fault marked with [`Fault::ending_claims`] may drop them before their holders
    /// notice, so that only the fencing token protects the resource.
    pub fn volatile(mut self, keys: fn(&str) -> bool) -> Self {
        self.volatile = Some(keys);
        self
    }

    /// Declares that the store is AP, so that its grace period of 2 s covers only the holders that can
    /// reach it. See [`FaultContext::lose_claims`].
    pub fn with_short_grace_period(mut self) -> Self {
        self.short_grace_period = Some(SHORT_GRACE_PERIOD);
        self
    }

    /// Adds a list of faults, which are injected one at a time and reshuffled for each round.
    /// Separate lists run concurrently. Unless a [duration](Self::lasting) is set, the test runs
    /// until every fault has been injected.
    pub fn faults(mut self, faults: impl IntoIterator<Item = Fault<'a>>) -> Self {
        self.faults.push(faults.into_iter().collect());
        self
    }

    /// Runs the test, prints the seed and a summary, and checks the history.
    ///
    /// # Panics
    /// If a worker exits early or fails to shut down, no worker sends a message for 30 s, the run
    /// exceeds its duration by 240 s, grants do not resume after a grace period, or clients that form batches have confirmed none.
    pub fn run(self) -> ChaosReport {
        let seed = self.seed.or_else(|| env_number("HISTORIES_SEED"));
        let seed = seed.unwrap_or_else(|| fastrand::u64(..));
        println!("HISTORIES_SEED={seed}");
        let min_grants =
            env_number("HISTORIES_PASSES").map_or(self.passes, |passes| passes as usize);
        let (processes, messages) = self.start(seed);
        let start = Instant::now();
        let min_duration = self.min_duration;
        let mut history = History::default();
        let progress = Progress::default();
        let settings = (self.ttl, seed);
        let lists = self.faults.len();
        let logs = inject_faults_during(self.faults, settings, &processes, &progress, || {
            let mut granted = 0;
            receive_until(&messages, &mut history, MESSAGE_TIMEOUT, |message| {
                if let Message::Pass(pass) = message
                    && pass.hold().is_some()
                {
                    granted += 1;
                    progress.latest_grant.fetch_max(pass.ended.as_nanos(), Ordering::Relaxed);
                }
                let time = start.elapsed();
                assert!(
                    time < min_duration + MAX_OVERRUN,
                    "HISTORIES_SEED={seed}: timed out after {granted} grants"
                );
                let all_injected = progress.completed_lists.load(Ordering::Relaxed) >= lists;
                granted >= min_grants
                    && time >= min_duration
                    && (!min_duration.is_zero() || all_injected)
            });
        });
        let took = start.elapsed();
        finish(&processes, &messages, &mut history);
        report(&history, took, &logs);
        assert_ne!(history.batched, Some(0), "HISTORIES_SEED={seed}: no batch was confirmed");
        assert_ne!(history.chained, Some(0), "HISTORIES_SEED={seed}: no claim followed another");
        let stuck: Vec<_> = logs.iter().flat_map(|log| &log.without_recovery).collect();
        assert!(stuck.is_empty(), "HISTORIES_SEED={seed}: grants did not resume after {stuck:?}");

        let faults: Vec<_> = logs.iter().flat_map(|log| &log.intervals).copied().collect();
        let passes = history.passes;
        let context = RunContext {
            stalls: history.stalls,
            volatile: self.volatile,
            short_grace_period: self.short_grace_period,
            global_fences: self.global_fences,
            ..fault::context(&logs, processes.len(), self.ttl)
        };
        let broken = check(&passes, &context);
        let declared = count_declared_overlaps(&passes, &context);
        let picture = broken.first().and_then(|first| timeline::save(first, &passes, &faults));
        let granted = passes.iter().filter(|pass| pass.hold().is_some()).count();
        let keys = passes.iter().map(|pass| pass.key.clone()).collect();
        let passes = passes.len();
        let revocations = context.revocations;
        let faults = faults.len();
        ChaosReport { seed, broken, passes, granted, faults, declared, picture, keys, revocations }
    }

    /// Starts the processes, and waits until all of them have reached their servers.
    fn start(&self, seed: u64) -> (Vec<Process>, Receiver<Message>) {
        let (sender, messages) = channel();
        let start = |(index, url): (usize, &String)| {
            let processes = self.urls.len();
            let url = url.clone();
            let seed = seed.wrapping_add(index as u64);
            let ttl = self.ttl;
            let subject = self.subject.to_owned();
            let config = ChildConfig { index, processes, seed, ttl, subject, url };
            Process::start(config, sender.clone())
        };
        let processes: Vec<_> = self.urls.iter().enumerate().map(start).collect();
        let mut ready = 0;
        receive_until(&messages, &mut History::default(), MESSAGE_TIMEOUT, |message| {
            ready += usize::from(matches!(message, Message::Ready));
            ready == processes.len()
        });
        (processes, messages)
    }
}

/// The report of a chaos test.
#[derive(Debug)]
#[must_use]
pub struct ChaosReport {
    /// The seed that repeats the run's random choices.
    pub seed: u64,
    /// The number of recorded acquires, successful or not.
    pub passes: usize,
    /// The number of successful acquires.
    pub granted: usize,
    /// The number of injected faults.
    pub faults: usize,
    /// The violations found.
    pub broken: Vec<Violation>,
    /// The number of overlapping holds during faults that the backend declares as exceptions to
    /// mutual exclusion. These are not violations.
    pub declared: usize,
    /// The path of an SVG timeline of the first violation.
    pub picture: Option<PathBuf>,
    /// The keys that workers requested.
    pub keys: BTreeSet<String>,
    /// The intervals in which a fault revoked claims.
    revocations: Vec<(BootInstant, BootInstant)>,
}

impl ChaosReport {
    /// Asserts that the run had no violations.
    ///
    /// # Panics
    /// If there is a violation. The message lists all violations and the seed.
    pub fn assert_sound(&self) {
        let lines: Vec<_> = self.broken.iter().map(ToString::to_string).collect();
        assert!(
            lines.is_empty(),
            "HISTORIES_SEED={}\n{}\nclaims were revoked at {:?}\ntimeline: {:?}",
            self.seed,
            lines.join("\n"),
            self.revocations,
            self.picture
        );
    }
}

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}

/// What the injector threads share with the thread that receives the records.
#[derive(Debug, Default)]
struct Progress {
    stop: AtomicBool,
    /// The number of lists whose faults have all been injected.
    completed_lists: AtomicUsize,
    /// As [`BootInstant::as_nanos`].
    latest_grant: AtomicU64,
}

impl Progress {
    /// Waits for a new grant or the end of the run. Returns `false` after `limit`.
    fn await_grant(&self, limit: Duration) -> bool {
        let start = BootInstant::now();
        while self.latest_grant.load(Ordering::Relaxed) < start.as_nanos()
            && !self.stop.load(Ordering::Relaxed)
        {
            if BootInstant::now().since(start) > limit {
                return false;
            }
            std::thread::sleep(PROGRESS_POLL_INTERVAL);
        }
        true
    }
}

/// Injects each list of faults from its own thread until `body` returns.
fn inject_faults_during<'a>(
    lists: Vec<Vec<Fault<'a>>>,
    (ttl, seed): (Duration, u64),
    processes: &[Process],
    progress: &Progress,
    body: impl FnOnce(),
) -> Vec<FaultLog> {
    let start = BootInstant::now();
    std::thread::scope(|scope| {
        let spawn_injector = |(n, faults): (u64, Vec<Fault<'a>>)| {
            let rng = fastrand::Rng::with_seed(seed ^ (n + 1) << 32);
            let scene = FaultContext { rng, ttl, start, processes, log: FaultLog::default() };
            scope.spawn(move || inject_repeatedly(faults, scene, progress))
        };
        let threads: Vec<_> = (0..).zip(lists).map(spawn_injector).collect();
        let stop_guard = StopOnDrop(&progress.stop);
        body();
        drop(stop_guard);
        threads.into_iter().map(|thread| thread.join().expect("a fault action panicked")).collect()
    })
}

/// Stops the injector threads, even during a panic.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Injects `faults` in rounds until the run stops.
fn inject_repeatedly(
    mut faults: Vec<Fault<'_>>,
    mut scene: FaultContext<'_>,
    progress: &Progress,
) -> FaultLog {
    // The grace period, and the leases that a fault has orphaned.
    let max_recovery = scene.ttl.max(SHORT_GRACE_PERIOD) + scene.ttl * 2 + SLACK;
    let mut first = true;
    loop {
        scene.rng.shuffle(&mut faults);
        for fault in &mut faults {
            scene.wait(PAUSE);
            if progress.stop.load(Ordering::Relaxed) {
                return scene.log;
            }
            let earlier_losses = scene.log.covered_losses.len();
            fault.act(&mut scene);
            // Without this wait, most faults would meet a store in which no lock is held.
            if scene.log.covered_losses.len() > earlier_losses
                && scene.number(FAULTS_PER_HURRIED_FAULT) != 0
                && !progress.await_grant(max_recovery)
            {
                scene.log.without_recovery.push(fault.name());
            }
        }
        let completed = usize::from(std::mem::take(&mut first));
        progress.completed_lists.fetch_add(completed, Ordering::Relaxed);
    }
}

/// Stops the workers and waits until they have closed their clients.
fn finish(processes: &[Process], messages: &Receiver<Message>, history: &mut History) {
    processes.iter().for_each(Process::finish);
    let mut done = 0;
    receive_until(messages, history, MESSAGE_TIMEOUT, |message| {
        done += usize::from(matches!(message, Message::Done));
        done == processes.len()
    });
}

fn report(history: &History, took: Duration, logs: &[FaultLog]) {
    let mut outcomes: BTreeMap<String, usize> = BTreeMap::new();
    let mut longest = Duration::ZERO;
    for pass in &history.passes {
        let outcome = match &pass.outcome {
            Outcome::Refused(reason) => reason.clone(),
            Outcome::Granted(hold) => match &hold.loss {
                None => "granted".to_owned(),
                Some((_, kind)) => format!("granted, {kind}"),
            },
        };
        *outcomes.entry(outcome).or_default() += 1;
        longest = longest.max(pass.ended.since(pass.requested_at));
    }
    println!("outcomes after {took:?}: {outcomes:?}; longest acquire: {longest:?}");
    let stalled: Duration = history.stalls.iter().map(|stall| stall.to.since(stall.from)).sum();
    println!("{} stalls, {stalled:?} in total", history.stalls.len());
    if let Some(batched) = history.batched {
        println!("{batched} requests were confirmed in batches");
    }
    if let Some(chained) = history.chained {
        println!("{chained} claims followed another");
    }
    for log in logs {
        println!("faults: {log}");
    }
}
