//! Measures CPU contention from scheduler statistics.

use std::ops::{AddAssign, Sub};

use procfs_core::FromRead;
use procfs_core::process::Schedstat;

/// The nanoseconds that this process's threads spent running and waiting for a CPU. Both are zero
/// on systems other than Linux.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct CpuTime {
    running: u64,
    waiting: u64,
}

impl CpuTime {
    /// Reads the totals of all live threads.
    pub(super) fn now() -> Self {
        let mut total = Self::default();
        for thread in std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten() {
            if let Ok(stats) = Schedstat::from_file(thread.path().join("schedstat")) {
                total += Self { running: stats.sum_exec_runtime, waiting: stats.run_delay };
            }
        }
        total
    }

    /// The slowdown caused by waiting for a CPU: 1.0 means that no thread waited.
    pub(super) fn stretch(self) -> Option<f64> {
        (self.running > 0).then(|| (self.running + self.waiting) as f64 / self.running as f64)
    }
}

/// Saturates, because the totals decrease when a thread exits.
impl Sub for CpuTime {
    type Output = Self;

    fn sub(self, before: Self) -> Self {
        Self {
            running: self.running.saturating_sub(before.running),
            waiting: self.waiting.saturating_sub(before.waiting),
        }
    }
}

impl AddAssign for CpuTime {
    fn add_assign(&mut self, other: Self) {
        self.running += other.running;
        self.waiting += other.waiting;
    }
}
