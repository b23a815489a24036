//! Lists processes through the `/proc` file system of Linux.

use std::fmt::Display;
use std::sync::LazyLock;

use procfs_core::FromRead;
use procfs_core::process::{Stat, Status};
use rustix::process::{Pid, Signal, getpid, kill_process};

/// Whether `/proc` describes this PID namespace. The IDs of another would refer to unrelated
/// processes.
pub(crate) fn is_available() -> bool {
    static AVAILABLE: LazyLock<bool> = LazyLock::new(|| {
        let pid = getpid().as_raw_nonzero().get();
        let has_own_id = Stat::from_file("/proc/self/stat").is_ok_and(|stat| stat.pid == pid);
        // `NSpid` has one ID for each namespace from that of `/proc` to that of this process.
        let ids = status("self").and_then(|status| status.nspid);
        cfg!(target_os = "linux") && has_own_id && ids.is_none_or(|ids| ids.len() == 1)
    });
    *AVAILABLE
}

/// Reads the status of `process`, which is an ID or `self`.
pub(super) fn status(process: impl Display) -> Option<Status> {
    Status::from_file(format!("/proc/{process}/status")).ok()
}

/// Lists the IDs of all processes, or none if `/proc` is not available.
pub(super) fn pids() -> impl Iterator<Item = Pid> {
    let entries = is_available().then(|| std::fs::read_dir("/proc").ok()).flatten();
    entries.into_iter().flatten().filter_map(|entry| parse_pid(entry.ok()?.file_name().to_str()?))
}

/// Lists the children of the main thread of `parent`, newest first. Some kernels do not support this.
pub(super) fn children(parent: Pid) -> impl Iterator<Item = Process> {
    let path = format!("/proc/{0}/task/{0}/children", parent.as_raw_nonzero());
    let list = is_available().then(|| std::fs::read_to_string(path).ok()).flatten();
    let pids: Vec<_> = list.unwrap_or_default().rsplit(' ').filter_map(parse_pid).collect();
    pids.into_iter().filter_map(Process::read).filter(move |child| child.parent == Some(parent))
}

fn parse_pid(text: &str) -> Option<Pid> {
    Pid::from_raw(text.trim().parse().ok().filter(|number| *number > 0)?)
}

/// A snapshot of a process.
#[derive(Debug)]
pub(super) struct Process {
    pub(super) pid: Pid,
    pub(super) name: String,
    pub(super) parent: Option<Pid>,
    /// `None` if the group was created outside this PID namespace.
    pub(super) group: Option<Pid>,
    /// Clock ticks since boot. This distinguishes processes that use the same ID in turn.
    pub(super) start_time: u64,
}

impl Process {
    pub(super) fn read(pid: Pid) -> Option<Self> {
        let stat = Stat::from_file(format!("/proc/{}/stat", pid.as_raw_nonzero())).ok()?;
        // The group of a process that is being reaped is -1.
        let group = Pid::from_raw(stat.pgrp.max(0));
        let parent = Pid::from_raw(stat.ppid);
        Some(Self { pid, name: stat.comm, parent, group, start_time: stat.starttime })
    }

    /// Takes a new snapshot. Returns `None` if the ID no longer refers to this process.
    pub(super) fn reread(&self) -> Option<Self> {
        Self::read(self.pid).filter(|current| current.start_time == self.start_time)
    }

    /// Sends `signal` to this process, but not to a later one with the same ID.
    pub(super) fn signal(&self, signal: Signal) {
        // A pidfd that is opened before the check cannot refer to a later process. Old kernels and
        // some seccomp profiles do not support it.
        #[cfg(target_os = "linux")]
        let pidfd = rustix::process::pidfd_open(self.pid, rustix::process::PidfdFlags::empty());
        if self.reread().is_none() {
            return;
        }
        #[cfg(target_os = "linux")]
        if let Ok(()) | Err(rustix::io::Errno::SRCH) =
            pidfd.and_then(|pidfd| rustix::process::pidfd_send_signal(pidfd, signal))
        {
            return;
        }
        let _ = kill_process(self.pid, signal);
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::io::Read;
    use std::os::unix::process::ExitStatusExt;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_name_cannot_pose_as_other_fields() {
        let mut shell = Command::new("sh");
        shell.args(["-c", "printf 'a) S 5 (b' > /proc/$$/comm; echo; read line"]);
        let mut child = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let Process { name, parent, .. } = Process::read(Pid::from_child(&child)).unwrap();
        child.wait().unwrap();
        assert_eq!((&*name, parent), ("a) S 5 (b", Some(getpid())));
    }

    #[test]
    fn a_later_process_with_the_same_id_is_not_signalled() {
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        let read = || Process::read(Pid::from_child(&child)).unwrap();
        Process { start_time: read().start_time - 1, ..read() }.signal(Signal::KILL);
        read().signal(Signal::TERM);
        assert_eq!(child.wait().unwrap().signal(), Some(Signal::TERM.as_raw()));
    }
}
