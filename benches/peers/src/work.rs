//! The workloads, and the messages exchanged with worker processes. The Python, Go and Java workers
//! use the same field names.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::flash_sale;

/// The number of tasks that every peer supports.
pub const MAX_TASKS: usize = 16;

/// The duration of a warm-up or uncontended round, in seconds.
const SHORT_ROUND: f64 = 0.15;

/// The names that select workloads on the command line.
pub const WORKLOAD_NAMES: [&str; 7] =
    ["uncontended", "scaling", "contended", "handover", "hot-key", "faults", flash_sale::NAME];

/// The closed-loop workloads. Those that take long with a polling lock run in fewer rounds.
pub const WORKLOADS: [Workload; 11] = [
    Workload { name: "uncontended", work: Work::uncontended(1), rounds: 7 },
    Workload { name: "uncontended", work: Work { main: true, ..Work::uncontended(1) }, rounds: 7 },
    Workload { name: "uncontended", work: Work::uncontended(MAX_TASKS), rounds: 7 },
    Workload { name: "contended", work: Work::contended(8), rounds: 5 },
    Workload { name: "scaling", work: Work::scaling(1), rounds: 15 },
    Workload { name: "scaling", work: Work::scaling(4), rounds: 15 },
    Workload { name: "scaling", work: Work::scaling(16), rounds: 15 },
    Workload { name: "scaling", work: Work::scaling(64), rounds: 15 },
    Workload { name: "scaling", work: Work::scaling(256), rounds: 15 },
    Workload { name: "handover", work: Work::HANDOVER, rounds: 5 },
    Workload { name: "hot-key", work: Work::HOT_KEY, rounds: 5 },
];

/// The indices of the `scaling` workloads.
pub const SCALING: Range<usize> = 4..9;

/// A [`Work`] and how often it runs.
pub struct Workload {
    /// One of [`WORKLOAD_NAMES`].
    pub name: &'static str,
    pub work: Work,
    /// The number of measured rounds, which follow one warm-up round.
    pub rounds: usize,
}

/// A number of tasks that acquire and release in a loop.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Work {
    pub tasks: usize,
    /// Whether all tasks share one key instead of using one each.
    pub contended: bool,
    /// Whether each task has its own client, with its own connections, instead of sharing one.
    pub separate_clients: bool,
    /// The index of the first task's key, unless `contended` is set.
    pub first: usize,
    /// The duration of the round. Used only if `cycles` is 0. An acquire that has started always
    /// completes, so that the wait of a starving task is recorded.
    pub seconds: f64,
    /// Cycles per task.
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
    /// Two clients alternate on one key. The waiter has waited about 10 ms at each release.
    const HANDOVER: Self = Self {
        separate_clients: true,
        cycles: 7,
        hold: 0.01,
        handover: true,
        ..Self::contended(2)
    };

    /// Eight clients compete for one key, for long enough that a client can starve.
    const HOT_KEY: Self =
        Self { separate_clients: true, cycles: 0, seconds: 3.0, hold: 0.005, ..Self::contended(8) };

    /// Lets the JIT compiler optimize both the uncontended and the waiting code paths.
    pub const JVM_WARM_UP: [Self; 3] = [
        Self { seconds: 6.0, hold: 0.0, ..Self::HOT_KEY },
        Self { seconds: 11.0, ..Self::uncontended(MAX_TASKS) },
        Self { seconds: 3.0, ..Self::uncontended(1) },
    ];

    const fn uncontended(tasks: usize) -> Self {
        Self {
            tasks,
            contended: false,
            separate_clients: false,
            main: false,
            first: 0,
            seconds: SHORT_ROUND,
            cycles: 0,
            hold: 0.0,
            handover: false,
            report_events: false,
        }
    }

    /// Uses other keys than the contended workloads, whatever the number of tasks.
    const fn scaling(tasks: usize) -> Self {
        Self { first: MAX_TASKS + 1, ..Self::uncontended(tasks) }
    }

    /// Uses a fixed count, because a short fixed duration would reward a lock that starves tasks.
    const fn contended(tasks: usize) -> Self {
        Self { contended: true, cycles: 6, hold: 0.001, ..Self::uncontended(tasks) }
    }

    /// A single cycle that reports its grant and release.
    pub const fn claim(key: usize, hold: f64) -> Self {
        Self { first: key, cycles: 1, hold, report_events: true, ..Self::uncontended(1) }
    }

    /// Returns a short version of this work, which opens the same connections.
    pub fn warm_up(self) -> Self {
        Self { seconds: SHORT_ROUND, cycles: self.cycles.min(2), ..self }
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
    /// The number of grants to each task, in any order.
    pub shares: Vec<u64>,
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
