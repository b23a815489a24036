//! Finds and signals the command and its descendants.
//!
//! Without `/proc`, only the process group that the command leads can be reached.
//!
//! The remaining members of that group are then killed as soon as a stopped command exits, because
//! lockkit cannot wait for them.

use std::collections::HashMap;
use std::ffi::CStr;
use std::time::Duration;

use rustix::process::{Pid, Signal, getpid, kill_process, kill_process_group};

use super::procfs::{self, Process};
use super::signals::TERMINATION;

/// The process name of a supervisor. It does not contain lockkit's, so `pkill -f lockkit` spares it.
pub(super) const SUPERVISOR_NAME: &CStr = c"lk-warden";

/// How often to repeat SIGKILL while descendants remain.
pub(crate) const KILL_INTERVAL: Duration = Duration::from_millis(10);

/// How long to wait after SIGKILL. A process in uninterruptible sleep may never exit.
pub(crate) const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// The recipients of a signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    All,
    /// The command, the group that it leads, and the descendants that are in lockkit's group.
    Group,
    /// Only the group that the command leads, if any.
    SeparateGroup,
    /// The descendants that [`Group`](Self::Group) excludes.
    OtherGroups,
}

/// The command and its descendants. Neither ID may be reaped while this is in use, because the
/// kernel could reuse it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Descendants {
    /// An ancestor that adopts their orphans, and that has no other descendants.
    pub(super) root: Option<Pid>,
    pub(super) command: Option<Pid>,
}

impl Descendants {
    /// Sends `signal` once to each process in `scope`. Skips the commands of nested locks, because
    /// their own lockkit forwards the signal.
    pub(crate) fn signal(self, signal: Signal, scope: Scope) {
        let mut recipients =
            self.list(|process| process.name.as_bytes() != SUPERVISOR_NAME.to_bytes());
        let lockkit_group = Process::read(getpid()).map(|lockkit| lockkit.group);
        recipients.retain(|process| {
            let in_group =
                Some(process.group) == lockkit_group || Some(process.pid) == self.command;
            let in_separate_group = self.command.is_some() && process.group == self.command;
            !in_separate_group
                && match scope {
                    Scope::All => true,
                    Scope::Group => in_group,
                    Scope::SeparateGroup => false,
                    Scope::OtherGroups => !in_group,
                }
        });
        // A suspended process does not handle a request to exit until it is resumed.
        let resume = TERMINATION.contains(&signal).then_some(Signal::CONT);
        for signal in std::iter::once(signal).chain(resume) {
            if scope != Scope::OtherGroups {
                self.signal_separate_group(signal);
            }
            for process in &recipients {
                process.signal(signal);
            }
        }
    }

    /// Sends SIGKILL to all. This can miss a process that is forked meanwhile, so repeat it until the
    /// root has no running child.
    pub(crate) fn kill(self) {
        self.signal_separate_group(Signal::KILL);
        // A short-lived orphan would fork again and exit before a full listing is complete.
        for process in self.root.into_iter().flat_map(procfs::children) {
            process.signal(Signal::KILL);
        }
        for process in self.list(|_| true) {
            process.signal(Signal::KILL);
        }
    }

    fn signal_separate_group(self, signal: Signal) {
        let Some(command) = self.command else { return };
        if kill_process_group(command, signal).is_err() && !procfs::is_available() {
            // The command has left its group.
            let _ = kill_process(command, signal);
        }
    }

    /// Lists parents before their children, so that a shell is signalled before it can react to the
    /// exit of a child. Omits the processes that `include` rejects, and their descendants.
    fn list(self, include: impl Fn(&Process) -> bool) -> Vec<Process> {
        let Some(root) = self.root else { return Vec::new() };
        let mut children = HashMap::<_, Vec<_>>::new();
        for process in procfs::pids().filter_map(Process::read).filter(include) {
            children.entry(process.parent).or_default().push(process);
        }
        let mut found = children.remove(&Some(root)).unwrap_or_default();
        let mut next = 0;
        while let Some(parent) = found.get(next) {
            let mut candidates = children.remove(&Some(parent.pid)).unwrap_or_default();
            // The listing is not atomic, so the parent's ID may have belonged to another process.
            candidates.retain(|child| match parent.reread() {
                Some(_) => child.start_time >= parent.start_time,
                None => child.reread().is_some_and(|child| child.parent == Some(root)),
            });
            found.append(&mut candidates);
            next += 1;
        }
        found
    }
}
