//! Reaps orphaned processes, which the kernel assigns to lockkit if it is PID 1 of a container.

use std::sync::Arc;

use lockkit_core::support::Mutex;
use rustix::process::{Pid, Signal, WaitOptions, getpid, waitpid};

use super::signals;
use crate::output::exit::Exit;

/// A handle to the task that reaps orphans.
#[derive(Debug, Default)]
pub(crate) struct OrphanReaper {
    own_children: Arc<Mutex<Vec<Pid>>>,
}

impl OrphanReaper {
    /// Starts the task if this process is PID 1.
    pub(crate) fn start() -> Result<Self, Exit> {
        let reaper = Self::default();
        if getpid().is_init() {
            let mut sigchld = signals::listen(Signal::CHILD)?;
            let own_children = Arc::clone(&reaper.own_children);
            tokio::spawn(async move {
                loop {
                    reap_all_except(&own_children.lock());
                    sigchld.recv().await;
                }
            });
        }
        Ok(reaper)
    }

    /// Leaves the status of `child` to the code that spawned it. The runtime has a single thread,
    /// so the task cannot reap the child first unless the caller awaits before this call.
    pub(crate) fn exclude(&self, child: Pid) {
        self.own_children.lock().push(child);
    }
}

/// Tries each process in `/proc`, because waiting for any child could reap one of `excluded`.
fn reap_all_except(excluded: &[Pid]) {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
    for pid in pids.filter(|pid| !excluded.contains(pid)) {
        // This has no effect on a process that is running or is not a child.
        let _ = waitpid(Some(pid), WaitOptions::NOHANG);
    }
}
