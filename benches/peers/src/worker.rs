//! The worker process for one lock implementation. It reads workloads from stdin and writes results
//! to stdout, as JSON lines.

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use lockkit_measure::{ExclusionChecker, ExclusionCheckers};
use serde::Serialize;
use tokio::sync::watch;

use crate::work::{LockEvent, Sample, Work};

/// How long an acquire may wait before it counts as failed.
pub const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(20);

/// An adapter for a lock implementation.
#[async_trait]
pub trait Locker: Send + Sync {
    /// Acquires, [holds](Cycle::hold) and releases. Returns whether every step succeeded.
    async fn cycle(&self, cycle: &mut Cycle) -> bool;
}

/// The state of one task's acquire-release loop.
pub struct Cycle {
    pub task: usize,
    pub key: String,
    work: Work,
    witness: Arc<ExclusionChecker>,
    handover: Arc<watch::Sender<HandoverState>>,
    /// When the current acquire started, including failed attempts.
    since: Instant,
    sample: Sample,
}

/// The latest holder and release time in the hand-over workload.
#[derive(Default)]
struct HandoverState {
    holder: Option<usize>,
    released_at: Option<Instant>,
}

impl Cycle {
    /// Runs the critical section. Call it right after acquiring, and release when it returns.
    pub async fn hold(&mut self, fence: Option<u64>) {
        let now = Instant::now();
        self.witness.enter(fence);
        self.sample.cycles += 1;
        let since =
            if self.work.handover { self.handover.borrow().released_at } else { Some(self.since) };
        self.sample.waits.extend(since.map(|since| (now - since).as_micros() as u64));
        if self.work.handover {
            self.handover.send_modify(|handover| handover.holder = Some(self.task));
        }
        if self.work.report_events {
            emit(&LockEvent::now(fence));
        }
        if self.work.hold > 0.0 {
            let hold = Duration::from_secs_f64(self.work.hold + fastrand::f64() / 1e3);
            // Sleep on a thread: tokio timers fire together on millisecond ticks, so a release
            // would always land just before the next poll and favour polling clients.
            let _ = tokio::task::spawn_blocking(move || std::thread::sleep(hold)).await;
        }
        if self.work.report_events {
            emit(&LockEvent::now(fence));
        }
        self.witness.leave();
        if self.work.handover {
            self.handover.send_modify(|handover| handover.released_at = Some(Instant::now()));
        }
    }

    async fn run(mut self, locker: Arc<dyn Locker>) -> Sample {
        let work = self.work;
        let until = self.since + Duration::from_secs_f64(self.work.seconds);
        while if work.cycles > 0 {
            self.sample.cycles < work.cycles
        } else {
            Instant::now() < until
        } {
            if work.handover {
                let mut handover = self.handover.subscribe();
                let _ = handover.wait_for(|handover| handover.holder != Some(self.task)).await;
            }
            let before = self.sample.cycles;
            let mut done = locker.cycle(&mut self).await;
            while self.sample.cycles == before {
                // Keep `since`, so that the failed attempt counts as waiting time.
                self.sample.failed += 1;
                pause().await;
                done = locker.cycle(&mut self).await;
            }
            self.sample.lost += usize::from(!done);
            self.since = Instant::now();
        }
        self.sample
    }
}

/// Assigns `lockers` to the tasks round-robin.
async fn run_workload(
    lockers: &[Arc<dyn Locker>],
    work: Work,
    witnesses: &mut ExclusionCheckers,
) -> Sample {
    let handover = Arc::default();
    let since = Instant::now();
    let cycles = (0..work.tasks).map(|task| {
        let key_index = work.key_index(task);
        let witness = witnesses.for_key(key_index);
        let handover = Arc::clone(&handover);
        let key = format!("key:{key_index}");
        let sample = Sample::default();
        let locker = Arc::clone(&lockers[task % lockers.len()]);
        Cycle { task, key, work, witness, handover, since, sample }.run(locker)
    });
    let mut samples = Vec::new();
    if work.main {
        for cycle in cycles {
            samples.push(cycle.await);
        }
    } else {
        let tasks: Vec<_> = cycles.map(tokio::spawn).collect();
        for task in tasks {
            samples.push(task.await.expect("a task panicked"));
        }
    }
    let mut all = Sample::default();
    for sample in samples {
        all.cycles += sample.cycles;
        all.shares.push(sample.cycles as u64);
        all.failed += sample.failed;
        all.lost += sample.lost;
        all.waits.extend(sample.waits);
    }
    let faults = witnesses.faults();
    all.overlaps = faults.overlaps;
    all.disorders = faults.disorders;
    all.seconds = since.elapsed().as_secs_f64();
    all
}

/// Prints an empty line to signal readiness, then runs workloads until stdin closes.
pub async fn serve(connect: impl AsyncFn() -> Arc<dyn Locker>) {
    let mut lockers = vec![connect().await];
    println!();
    let mut witnesses = ExclusionCheckers::default();
    for line in std::io::stdin().lines().map_while(Result::ok) {
        let work: Work = serde_json::from_str(&line).expect("invalid workload JSON");
        let clients = if work.separate_clients { work.tasks } else { 1 };
        while lockers.len() < clients {
            lockers.push(connect().await);
        }
        emit(&run_workload(&lockers[..clients], work, &mut witnesses).await);
    }
}

fn emit(message: &impl Serialize) {
    println!("{}", serde_json::to_string(message).expect("serialization failed"));
}

/// Sleeps between acquire attempts, for locks without release notifications.
pub async fn pause() {
    tokio::time::sleep(Duration::from_millis(1)).await;
}
