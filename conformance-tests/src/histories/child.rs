//! The worker process of a chaos test. It is the test binary, re-executed to acquire locks in a
//! loop and print a record of each acquire.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lockkit_core::url::ConnectUrl;
use lockkit_core::{
    BootInstant, DistributedLock, Error, Event, LockExt, Mode, Request, Subscriber,
};
use lockkit_measure::history::Holder;
use tokio::time::{Instant, sleep, timeout};

use super::record::{LockCycle, Outcome};
use super::stalls::watch_stalls;
use super::workload::{Workload, workloads};
use crate::util::{parse_url, runtime};

/// The name of the test that serves as the worker's entry point.
const CHILD_TEST: &str = "child";

/// The environment variable that carries the [`ChildConfig`].
const CONFIG_VARIABLE: &str = "LOCKKIT_HISTORIES_CHILD";

const CLOSE_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a worker may take to reach its server. This covers the retry delay of a failed
/// failover.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// How often a holder checks its guard.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The interval between the bursts of a worker.
const BURST_INTERVAL: Duration = Duration::from_millis(100);

/// The configuration of one worker process.
#[derive(Debug, Clone)]
pub(super) struct ChildConfig {
    pub(super) index: usize,
    /// The total number of worker processes.
    pub(super) processes: usize,
    pub(super) seed: u64,
    pub(super) ttl: Duration,
    /// The name of the backend that creates the client, or `-` if the caller of [`child`] does.
    pub(super) subject: String,
    pub(super) url: String,
}

impl ChildConfig {
    /// Configures `command`, which executes this binary, to run as a worker.
    pub(super) fn apply_to(&self, command: &mut Command) {
        let Self { index, processes, seed, ttl, subject, url } = self;
        let ttl = ttl.as_millis();
        let text = format!("{index} {processes} {seed} {ttl} {subject} {url}");
        command.args([CHILD_TEST, "--exact", "--nocapture"]).env(CONFIG_VARIABLE, text);
    }

    /// Returns `None` if this process is not a worker.
    fn from_env() -> Option<Self> {
        let text = std::env::var(CONFIG_VARIABLE).ok()?;
        Some(Self::decode(&text).unwrap_or_else(|| panic!("invalid worker configuration: {text}")))
    }

    fn decode(text: &str) -> Option<Self> {
        let fields: Vec<_> = text.splitn(6, ' ').collect();
        let [index, processes, seed, ttl, subject, url] = fields[..] else { return None };
        Some(Self {
            index: index.parse().ok()?,
            processes: processes.parse().ok()?,
            seed: seed.parse().ok()?,
            ttl: Duration::from_millis(ttl.parse().ok()?),
            subject: subject.to_owned(),
            url: url.to_owned(),
        })
    }
}

/// Runs a worker process of a chaos test ([`ChaosTest`](super::ChaosTest)).
///
/// A test target with chaos tests needs a top-level test named `child` that only calls this
/// function. It returns immediately unless a chaos test started the process.
///
/// `connect` creates the client, which is the only backend-specific step.
///
/// # Panics
/// If connecting fails, or an acquire fails with an error other than `NotAcquired` or
/// `Unavailable`.
pub fn child<L: DistributedLock>(
    connect: impl AsyncFnOnce(&ConnectUrl) -> lockkit_core::Result<L>,
) {
    let Some(config) = ChildConfig::from_env() else { return };
    runtime().block_on(async {
        let lock = connect(&parse_url(&config.url)).await.expect("failed to create the client");
        run_workers(Arc::new(lock), config).await;
    });
}

/// If this process is a chaos test worker, runs it to completion and returns `true`. `connect`
/// creates the client from the backend's name and URL.
pub(crate) fn run_if_worker(
    connect: impl AsyncFnOnce(&str, &ConnectUrl) -> lockkit_core::Result<Arc<dyn DistributedLock>>,
) -> bool {
    let Some(config) = ChildConfig::from_env() else { return false };
    runtime().block_on(async {
        let lock = connect(&config.subject, &parse_url(&config.url))
            .await
            .expect("failed to create the client");
        run_workers(lock, config).await;
    });
    true
}

async fn run_workers(lock: Arc<dyn DistributedLock>, config: ChildConfig) {
    let start = Instant::now();
    // A worker may start while a server fault is active.
    while let Err(error) = lock.ping().await {
        assert!(
            error.is_retryable() && start.elapsed() < CONNECT_TIMEOUT,
            "cannot reach the server: {error}"
        );
        sleep(Duration::from_millis(50)).await;
    }
    let process = config.index;
    std::thread::spawn(move || watch_stalls(process, |stall| println!("{}", stall.to_line())));
    println!("ready");
    let stop = Arc::new(AtomicBool::new(false));
    if process == 1 {
        lock.core().subscribe(BlockedSubscriber { stop: Arc::clone(&stop) });
    }
    let capabilities = lock.core().capabilities().clone();
    let workers = (0..).zip(workloads(&config, &capabilities)).map(|(n, workload)| {
        let rng = fastrand::Rng::with_seed(config.seed ^ n << 8);
        let worker = Worker { lock: Arc::clone(&lock), process, workload, rng };
        tokio::spawn(worker.run(Arc::clone(&stop)))
    });
    let workers: Vec<_> = workers.collect();
    let wait_for_parent = || std::io::stdin().read_line(&mut String::new());
    let input =
        tokio::task::spawn_blocking(wait_for_parent).await.expect("the stdin reader panicked");
    input.expect("failed to read the stop request from the parent");
    stop.store(true, Ordering::Relaxed);
    for worker in workers {
        worker.await.expect("a worker task panicked");
    }
    assert!(lock.close(CLOSE_TIMEOUT).await, "closing the client timed out");
    if capabilities.forms_batches {
        println!("batched {}", lock.core().batched_requests());
    }
    if capabilities.forms_chains {
        println!("chained {}", lock.core().chained_grants());
    }
    println!("done");
}

/// Blocks for the whole run, like a logger whose pipe is full.
#[derive(Debug)]
struct BlockedSubscriber {
    stop: Arc<AtomicBool>,
}

impl Subscriber for BlockedSubscriber {
    fn on_event(&self, _: &Event) {
        while !self.stop.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

struct Worker {
    lock: Arc<dyn DistributedLock>,
    process: usize,
    workload: Workload,
    rng: fastrand::Rng,
}

impl Worker {
    async fn run(mut self, stop: Arc<AtomicBool>) {
        while !stop.load(Ordering::Relaxed) {
            if self.workload.in_bursts {
                let late = u128::from(BootInstant::now().as_nanos()) % BURST_INTERVAL.as_nanos();
                sleep(BURST_INTERVAL - Duration::from_nanos(late.try_into().unwrap_or(0))).await;
            }
            if let Some(pass) = self.run_cycle(&stop).await {
                println!("{}", pass.to_line());
                if matches!(&pass.outcome, Outcome::Refused(reason) if reason != "timeout") {
                    // Back off, as an application would when the store is unavailable.
                    sleep(Duration::from_millis(self.rng.u64(5..50))).await;
                }
            }
        }
    }

    /// Acquires, holds and releases one lock. Returns `None` if the acquire was cancelled.
    async fn run_cycle(&mut self, stop: &AtomicBool) -> Option<LockCycle> {
        let key = self.workload.keys[self.rng.usize(..self.workload.keys.len())].clone();
        let shared = self.rng.u32(0..100) < self.workload.shared_percent;
        let mode = if shared { Mode::Shared } else { self.workload.mode };
        let limit = match self.rng.u32(0..4) {
            0 => Duration::from_millis(self.rng.u64(50..3_000)),
            _ => Duration::from_secs(10),
        };
        let request = Request::new(&key).timeout(limit).mode(mode);
        let asked = BootInstant::now();
        let acquire = self.lock.acquire(request);
        let result = if self.rng.u32(0..20) == 0 {
            timeout(Duration::from_millis(self.rng.u64(0..15)), acquire).await.ok()?
        } else {
            acquire.await
        };
        let ended = BootInstant::now();
        let process = self.process;
        let pass = |outcome| LockCycle {
            process,
            key: key.clone(),
            mode,
            requested_at: asked,
            ended,
            limit,
            outcome,
        };
        Some(match result {
            Ok(guard) => {
                let mut holder = Holder::new(guard);
                // Report the grant now, so that it is checked even if this process is killed.
                holder.poll();
                let granted = pass(Outcome::Granted(holder.hold().clone()));
                println!("{}", granted.to_acquired_line());
                self.hold(&mut holder, stop).await;
                println!("{}", granted.to_releasing_line());
                let drops = self.rng.u32(0..8) == 0;
                pass(Outcome::Granted(if drops { holder.drop() } else { holder.release().await }))
            }
            Err(error @ (Error::NotAcquired(_) | Error::Unavailable(_))) => {
                pass(Outcome::Refused(error.reason().to_owned()))
            }
            // A process that starts while a primary is a writable replica refuses that server. The
            // checker requires a fault to explain it.
            Err(error @ Error::Configuration(_)) => {
                static REPORTED: std::sync::Once = std::sync::Once::new();
                REPORTED.call_once(|| eprintln!("{key}: {error}"));
                pass(Outcome::Refused(error.reason().to_owned()))
            }
            Err(error) => panic!("{key}: {error}"),
        })
    }

    async fn hold(&mut self, holder: &mut Holder, stop: &AtomicBool) {
        let end = Instant::now()
            + Duration::from_micros(self.rng.u64(0..=1_000 * self.workload.max_hold_ms));
        while holder.poll() && Instant::now() < end && !stop.load(Ordering::Relaxed) {
            sleep(POLL_INTERVAL.min(end - Instant::now())).await;
        }
    }
}
