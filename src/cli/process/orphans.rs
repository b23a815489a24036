//! Adopts and reaps orphaned processes.

use std::sync::Arc;

use lockkit_core::support::Mutex;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, WaitOptions, getpid, waitid, waitpid};

use super::{procfs, signals};
use crate::cli::output::exit::Exit;

/// A handle to the task that reaps the processes that the command did not start: those that lockkit
/// inherits from a shell that executes it, or adopts as PID 1 of a container.
#[derive(Debug, Default)]
pub(crate) struct OrphanReaper {
    own_children: Arc<Mutex<Vec<Pid>>>,
}

impl OrphanReaper {
    /// Starts the task if there can be such processes.
    pub(crate) fn start() -> Result<Self, Exit> {
        let reaper = Self::default();
        // Always register the handler: if SIGCHLD is ignored, the kernel reaps children at once.
        let mut sigchld = signals::listen(Signal::CHILD)?;
        if getpid().is_init() || has_children() {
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
    pub(super) fn exclude(&self, child: Pid) {
        self.own_children.lock().push(child);
    }
}

/// Sets whether orphaned descendants become children of this process. Only Linux supports this.
pub(super) fn set_adopting(adopt: bool) {
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_child_subreaper(adopt.then(getpid));
    #[cfg(not(target_os = "linux"))]
    let _ = adopt;
}

pub(super) fn has_children() -> bool {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
    waitid(WaitId::All, options).is_ok()
}

/// Whether a child has not exited yet. If this process adopts orphans, that covers all descendants
/// and, unlike a listing of `/proc`, is atomic. Always `false` except on Linux.
pub(super) fn has_running_children() -> bool {
    // Without `EXITED`, Linux disregards zombies and fails if there is no other child.
    let options = WaitIdOptions::STOPPED | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
    cfg!(target_os = "linux") && waitid(WaitId::All, options).is_ok()
}

/// Reaps every child that has exited.
pub(super) fn reap_all() {
    while let Ok(Some(_)) = rustix::process::wait(WaitOptions::NOHANG) {}
}

/// Tries each process in `/proc`, because waiting for any child could reap one of `excluded`.
pub(super) fn reap_all_except(excluded: &[Pid]) {
    for pid in procfs::pids().filter(|pid| !excluded.contains(pid)) {
        // This has no effect on a process that is running or is not a child.
        let _ = waitpid(Some(pid), WaitOptions::NOHANG);
    }
}
