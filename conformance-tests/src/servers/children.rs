//! Sends signals to the child processes of a server, so that pausing or killing the server also
//! affects them. PostgreSQL, for example, forks a child process for each connection.

use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use super::{Result, until};

/// How long a signal may take to stop or terminate a process.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the direct children of `parent`, or an empty list if `/proc` does not list them.
pub(super) fn of(parent: Pid) -> Vec<Pid> {
    let parent = parent.as_raw_nonzero();
    let text = std::fs::read_to_string(format!("/proc/{parent}/task/{parent}/children"));
    let text = text.unwrap_or_default();
    text.split_whitespace().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)).collect()
}

/// Sends `signal` to each child that still exists.
pub(super) fn send(children: &[Pid], signal: Signal) {
    for pid in children {
        let _ = kill_process(*pid, signal);
    }
}

/// Waits until each child is stopped (state `T`) or has exited (state `Z` or `X`, or no longer
/// listed in `/proc`).
pub(super) fn wait_until_stopped(children: &[Pid]) -> Result<()> {
    until("pausing the server's child processes", SIGNAL_TIMEOUT, || {
        Ok(children.iter().all(|pid| read_state(*pid).is_none_or(|state| "TZX".contains(state))))
    })
}

/// Waits until each child has exited: it is a zombie (state `Z`), dead (state `X`) or no longer
/// listed in `/proc`.
pub(super) fn wait_until_exited(children: &[Pid]) -> Result<()> {
    until("exit of the server's child processes", SIGNAL_TIMEOUT, || {
        Ok(children.iter().all(|pid| read_state(*pid).is_none_or(|state| "ZX".contains(state))))
    })
}

/// Returns the state letter from `/proc/PID/stat`, or `None` if the process does not exist.
fn read_state(pid: Pid) -> Option<char> {
    let text = std::fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())).ok()?;
    // The format is `PID (COMMAND) STATE ...`. Search from the right, because the command name can
    // itself contain `) `.
    text.rsplit_once(") ")?.1.chars().next()
}
