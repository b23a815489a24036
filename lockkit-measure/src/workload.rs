//! Runs acquire-release loops on concurrent tasks.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lockkit_core::{DistributedLock, Error, Key, LockExt, Request, Result};
use tokio::task::{JoinError, JoinSet};

use crate::round::{Round, TaskLatencies};
use crate::witness::{ExclusionChecker, ExclusionCheckers, Violations};

/// A number of tasks that each acquire and release in a loop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Workload {
    /// Each task locks a different key.
    Uncontended {
        /// The number of tasks.
        tasks: usize,
    },
    /// All tasks compete for one key.
    Contended {
        /// The number of tasks.
        tasks: usize,
    },
}

/// Reached only if the lock hangs or the store is unavailable.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(20);

impl Workload {
    /// Returns the number of concurrent tasks.
    pub fn tasks(self) -> usize {
        match self {
            Self::Uncontended { tasks } | Self::Contended { tasks } => tasks,
        }
    }

    /// Runs the critical section. It is empty, except that a contended workload yields so that an
    /// overlapping holder can run and be detected.
    async fn hold(self) {
        if matches!(self, Self::Contended { .. }) {
            tokio::task::yield_now().await;
        }
    }

    /// Returns the key that the task with index `task` locks.
    fn key(self, task: usize) -> String {
        match self {
            Self::Uncontended { .. } => format!("measure:own:{task}"),
            Self::Contended { .. } => "measure:common".to_owned(),
        }
    }

    /// Runs one round for about `time`, assigning `clients` to the tasks round-robin.
    ///
    /// `clients` must be non-empty and share one store. Pass the same `witnesses` to every round on
    /// the same keys.
    ///
    /// # Errors
    /// The first acquire or release error.
    ///
    /// # Cancel safety
    /// Cancel-safe: dropping the future aborts the tasks.
    pub async fn on_lock(
        self,
        clients: &[Arc<dyn DistributedLock>],
        time: Duration,
        witnesses: &mut ExclusionCheckers,
    ) -> Result<Round> {
        let one_key = matches!(self, Self::Contended { .. });
        let witness_for = |task| witnesses.for_key(if one_key { 0 } else { task });
        let all: Vec<_> = (0..self.tasks()).map(witness_for).collect();
        let mut round = self
            .run(time, |task, deadline| {
                let lock = Arc::clone(&clients[task % clients.len()]);
                let request = Request::new(self.key(task)).timeout(ACQUIRE_TIMEOUT);
                let witness = Arc::clone(&all[task]);
                self.run_cycles(lock, request, witness, deadline)
            })
            .await?;
        round.faults += witnesses.faults();
        Ok(round)
    }

    /// Runs one round of a store's raw commands. `cycle` receives the task's index and a key that no
    /// other task uses, and acquires and releases that key.
    ///
    /// # Errors
    /// The first error of `cycle`.
    ///
    /// # Cancel safety
    /// Cancel-safe: dropping the future aborts the tasks.
    pub async fn on_baseline<F: Future<Output = Result<()>> + Send>(
        self,
        time: Duration,
        cycle: impl Fn(usize, Key) -> F + Clone + Send + 'static,
    ) -> Result<Round> {
        let cycles = |task, deadline| {
            let cycle = cycle.clone();
            async move {
                let key = Key::new(format!("measure:bare:{task}"))?;
                let mut tally = TaskLatencies::new()?;
                // Runs at least once, because an empty round would report a cost of zero.
                loop {
                    let start = Instant::now();
                    cycle(task, key.clone()).await?;
                    tally.record(start, start, start);
                    if Instant::now() >= deadline {
                        return Ok(tally);
                    }
                }
            }
        };
        self.run(time, cycles).await
    }

    /// Runs one round. `work` receives the task's index and deadline.
    async fn run<F>(self, time: Duration, work: impl Fn(usize, Instant) -> F) -> Result<Round>
    where
        F: Future<Output = Result<TaskLatencies>> + Send + 'static,
    {
        let start = Instant::now();
        let mut tasks = JoinSet::new();
        for task in 0..self.tasks() {
            let work = work(task, start + time);
            tasks.spawn(async move { (task, work.await) });
        }
        let mut tallies = vec![TaskLatencies::new()?; self.tasks()];
        while let Some(ended) = tasks.join_next().await {
            let (task, tally) = ended.map_err(task_failed)?;
            tallies[task] = tally?;
        }
        Round::new(&tallies, start.elapsed(), Violations::default())
    }

    async fn run_cycles(
        self,
        lock: Arc<dyn DistributedLock>,
        request: Request,
        witness: Arc<ExclusionChecker>,
        deadline: Instant,
    ) -> Result<TaskLatencies> {
        let mut tally = TaskLatencies::new()?;
        // Runs at least once, because an empty round would report a cost of zero.
        loop {
            let start = Instant::now();
            let guard = lock.acquire(request.clone()).await?;
            let held = Instant::now();
            witness.enter(guard.fence());
            self.hold().await;
            witness.leave();
            let release = Instant::now();
            guard.release().await?;
            tally.record(start, held, release);
            if Instant::now() >= deadline {
                return Ok(tally);
            }
        }
    }
}

pub(crate) fn task_failed(error: JoinError) -> Error {
    Error::unavailable("a benchmark task panicked or was cancelled").with_source(error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use lockkit_core::Memory;

    const TIME: Duration = Duration::from_millis(150);

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn correct_lock_has_no_violations_and_starves_no_task() {
        let store: Arc<dyn DistributedLock> = Arc::new(Memory::new());
        let workloads = [Workload::Uncontended { tasks: 3 }, Workload::Contended { tasks: 3 }];
        for workload in workloads {
            let store = [Arc::clone(&store)];
            let round = workload.on_lock(&store, TIME, &mut ExclusionCheckers::default()).await;
            let round = round.unwrap();
            assert_eq!(round.faults, Violations::default());
            assert_eq!(round.shares.iter().sum::<u64>(), round.cycles.len());
            assert!(round.shares.iter().all(|share| *share > 0), "{:?}", round.shares);
        }
    }

    /// A pause can make a task start after the deadline.
    #[tokio::test]
    async fn every_task_completes_a_cycle_even_after_the_deadline() {
        let store: [Arc<dyn DistributedLock>; 1] = [Arc::new(Memory::new())];
        let workload = Workload::Uncontended { tasks: 2 };
        let mut witnesses = ExclusionCheckers::default();
        let round = workload.on_lock(&store, Duration::ZERO, &mut witnesses).await.unwrap();
        assert_eq!(round.shares, [1, 1]);
    }

    /// Two independent stores simulate a lock that provides no mutual exclusion. On one thread,
    /// each holder yields to the next task, so their first cycles overlap.
    #[tokio::test]
    async fn detects_missing_mutual_exclusion() {
        let stores: [Arc<dyn DistributedLock>; 2] =
            [Arc::new(Memory::new()), Arc::new(Memory::new())];
        let workload = Workload::Contended { tasks: 4 };
        let mut witnesses = ExclusionCheckers::default();
        let round = workload.on_lock(&stores, Duration::ZERO, &mut witnesses).await.unwrap();
        assert!(round.faults.overlaps > 0 && round.faults.disorders > 0, "{:?}", round.faults);
    }

    /// A new store for each round simulates a restart that loses the fencing counter.
    #[tokio::test]
    async fn detects_fencing_token_reset_between_rounds() {
        let workload = Workload::Contended { tasks: 1 };
        let mut witnesses = ExclusionCheckers::default();
        for expected in [false, true] {
            let store: Arc<dyn DistributedLock> = Arc::new(Memory::new());
            let round = workload.on_lock(&[store], Duration::ZERO, &mut witnesses).await.unwrap();
            assert_eq!(round.faults.disorders > 0, expected, "{:?}", round.faults);
        }
    }
}
