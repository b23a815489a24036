//! Lists processes through the `/proc` file system of Linux.

use std::sync::LazyLock;

use rustix::process::{Pid, Signal, getpid, kill_process};

/// Whether `/proc` describes this PID namespace. The IDs of another would refer to unrelated
/// processes.
pub(crate) fn is_available() -> bool {
    static AVAILABLE: LazyLock<bool> = LazyLock::new(|| {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let field = |name| status.lines().find_map(|line| line.strip_prefix(name));
        // `NSpid` has one ID for each namespace from that of `/proc` to that of this process.
        let ids = field("NSpid:").or_else(|| field("Pid:"));
        cfg!(target_os = "linux") && ids.and_then(parse_pid) == Some(getpid())
    });
    *AVAILABLE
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
        let stat = std::fs::read(format!("/proc/{}/stat", pid.as_raw_nonzero())).ok()?;
        Self::parse(pid, &String::from_utf8_lossy(&stat))
    }

    /// Parses a line in the format of `proc_pid_stat(5)`. The name may contain any character.
    fn parse(pid: Pid, stat: &str) -> Option<Self> {
        let (name, rest) = stat.split_once('(')?.1.rsplit_once(") ")?;
        let fields: Vec<_> = rest.split(' ').collect();
        let field = |number: usize| fields.get(number - 3).copied();
        Some(Self {
            pid,
            name: name.to_owned(),
            parent: parse_pid(field(4)?),
            group: parse_pid(field(5)?),
            start_time: field(22)?.parse().ok()?,
        })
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
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_pose_as_other_fields() {
        let stat = "7 (a) (b) S 5 0 0 0 -1 0 0 0 0 0 0 0 0 0 20 0 1 0 99 0";
        let Process { name, parent, group, start_time, .. } =
            Process::parse(getpid(), stat).unwrap();
        assert_eq!((&*name, parent, group, start_time), ("a) (b", Pid::from_raw(5), None, 99));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_later_process_with_the_same_id_is_not_signalled() {
        use std::os::unix::process::ExitStatusExt;

        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let read = || Process::read(Pid::from_child(&child)).unwrap();
        Process { start_time: read().start_time - 1, ..read() }.signal(Signal::KILL);
        read().signal(Signal::TERM);
        assert_eq!(child.wait().unwrap().signal(), Some(Signal::TERM.as_raw()));
    }
}
