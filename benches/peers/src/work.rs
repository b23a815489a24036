//! The messages exchanged with worker processes. `driver.py` uses the same field names.

use serde::{Deserialize, Serialize};

pub const MAX_TASKS: usize = 16;

/// A workload: a number of tasks that acquire and release in a loop.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Work {
    pub tasks: usize,
    /// Whether all tasks share one key instead of using one each.
    pub contended: bool,
    /// The index of the first task's key, unless `contended` is set.
    pub first: usize,
    /// The duration of the round. Used only if `cycles` is 0.
    pub seconds: f64,
    /// Cycles per task. Contended workloads use a count, because a fixed duration would reward a
    /// lock that lets one task starve the others and would omit their waits.
    pub cycles: usize,
    /// The hold time in seconds. Up to 1 ms of jitter is added unless it is zero.
    pub hold: f64,
    /// Whether to run in `main` instead of in a spawned task.
    pub main: bool,
    /// Whether to measure hand-over: tasks alternate, and waits are timed from the release.
    pub handover: bool,
    /// Whether to report each grant and release immediately, as a [`LockEvent`].
    pub report_events: bool,
}

impl Work {
    /// The workloads of each round.
    pub const ALL: [Self; 5] = [
        Self::uncontended(1),
        Self { main: true, ..Self::uncontended(1) },
        Self::uncontended(MAX_TASKS),
        Self::contended(8),
        Self::HANDOVER,
    ];

    /// Two tasks alternate on one key. The waiter has waited about 10 ms at each release.
    const HANDOVER: Self = Self { cycles: 7, hold: 0.01, handover: true, ..Self::contended(2) };

    const fn uncontended(tasks: usize) -> Self {
        let (contended, main, handover, report_events) = (false, false, false, false);
        Self {
            tasks,
            contended,
            main,
            first: 0,
            seconds: 0.15,
            cycles: 0,
            hold: 0.0,
            handover,
            report_events,
        }
    }

    const fn contended(tasks: usize) -> Self {
        Self { contended: true, cycles: 6, hold: 0.001, ..Self::uncontended(tasks) }
    }

    /// A single cycle that reports its grant and release.
    pub const fn claim(key: usize, hold: f64) -> Self {
        Self { first: key, cycles: 1, hold, report_events: true, ..Self::uncontended(1) }
    }

    /// Returns the index of the key that `task` locks.
    pub const fn key_index(&self, task: usize) -> usize {
        if self.contended { MAX_TASKS } else { self.first + task }
    }
}

/// The result of running a workload once.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Sample {
    /// The number of grants.
    pub cycles: usize,
    /// The number of failed acquires.
    pub failed: usize,
    /// The number of releases that failed or reported a lost lock.
    pub lost: usize,
    pub seconds: f64,
    /// The wait before each grant, in microseconds, including failed attempts.
    pub waits: Vec<u64>,
    /// The number of grants that overlapped another holder.
    pub overlaps: u64,
    /// The number of fencing tokens that did not increase.
    pub disorders: u64,
}

/// A grant or a release.
#[derive(Debug, Serialize, Deserialize)]
pub struct LockEvent {
    /// Unix time in seconds, which is comparable across processes.
    pub at: f64,
    pub fence: Option<u64>,
}

impl LockEvent {
    pub fn now(fence: Option<u64>) -> Self {
        let since = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
        Self { at: since.as_secs_f64(), fence }
    }
}
