//! The child process of `lockkit run`, which leads its own process group.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, kill_process, kill_process_group, waitid,
};
use tokio::signal::unix;
use tokio::time::sleep;

use super::exec_shim;
use crate::output::exit;

/// How often to check whether the remaining processes of the group have exited.
const GROUP_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The running command.
///
/// Its status is polled without reaping it, so that the kernel cannot reuse its process and group
/// ID while lockkit still sends signals to them.
#[derive(Debug)]
pub(crate) struct Child {
    process: std::process::Child,
    group: Pid,
    sigchld: unix::Signal,
}

/// A state change of the command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StateChange {
    /// The command has exited but has not been reaped.
    Exited,
    /// The command was suspended by this signal.
    Stopped(i32),
}

impl Child {
    /// Spawns the command. On Linux, the exec shim sets the parent-death signal and suspends
    /// itself, so the command does not run until [`resume`](Self::resume). `sigchld` must be
    /// registered before this call, so that no state change is missed.
    pub(crate) fn start(
        command: &[OsString],
        environment: &[(&str, Option<String>)],
        sigchld: unix::Signal,
    ) -> io::Result<Self> {
        let mut builder = exec_shim::command(command);
        for (name, value) in environment {
            match value {
                Some(value) => builder.env(name, value),
                None => builder.env_remove(name),
            };
        }
        let process = builder.process_group(0).spawn()?;
        let group = i32::try_from(process.id()).ok().and_then(Pid::from_raw);
        let group = group.ok_or_else(|| io::Error::other("invalid child process ID"))?;
        Ok(Self { process, group, sigchld })
    }

    pub(crate) fn group(&self) -> Pid {
        self.group
    }

    /// Calls `prepare` with the process group ID, then lets the command run.
    pub(crate) async fn resume(&mut self, prepare: impl FnOnce(Pid)) {
        if exec_shim::is_supported() {
            // Wait until the shim has suspended itself or has been killed.
            self.wait_for_state_change().await;
        }
        prepare(self.group);
        self.signal(Signal::CONT);
    }

    /// Signals the process group, or only the command if it has left the group.
    pub(crate) fn signal(&self, signal: Signal) {
        if kill_process_group(self.group, signal).is_err() {
            let _ = kill_process(self.group, signal);
        }
    }

    /// Whether any process of the group is still alive. Always `false` without `/proc`.
    fn group_is_alive(&self) -> bool {
        let group = self.group.as_raw_nonzero().to_string();
        let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        let mut stats = processes.filter_map(|entry| std::fs::read(entry.path().join("stat")).ok());
        stats.any(|stat| is_live_member(&group, &String::from_utf8_lossy(&stat)))
    }

    /// Waits until the command exits or is suspended. Cancel-safe.
    pub(crate) async fn wait_for_state_change(&mut self) -> StateChange {
        loop {
            if let Some(wait_for_state_change) = self.poll_state() {
                return wait_for_state_change;
            }
            self.sigchld.recv().await;
        }
    }

    /// Waits until the command exits. Cancel-safe.
    pub(crate) async fn wait_for_exit(&mut self) {
        while self.wait_for_state_change().await != StateChange::Exited {}
    }

    /// Waits until every process of the group has exited. Cancel-safe.
    pub(crate) async fn wait_for_group(&mut self) {
        self.wait_for_exit().await;
        while self.group_is_alive() {
            sleep(GROUP_POLL_INTERVAL).await;
        }
    }

    fn poll_state(&self) -> Option<StateChange> {
        let exited = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
        match waitid(WaitId::Pid(self.group), exited) {
            Ok(None) => {}
            // An error means that there is no such child to wait for.
            Ok(Some(_)) | Err(_) => return Some(StateChange::Exited),
        }
        let stopped = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG;
        let status = waitid(WaitId::Pid(self.group), stopped).ok().flatten()?;
        status.stopping_signal().map(StateChange::Stopped)
    }

    /// Returns the exit status, or `None` if the command is still running. Afterwards, the kernel
    /// may reuse the process ID.
    pub(crate) fn reap(mut self) -> Option<ExitStatus> {
        self.process.try_wait().ok().flatten()
    }
}

/// Whether the `/proc/PID/stat` line describes a live process of `group`. The state, parent ID and
/// group ID follow the process name, which may contain any character.
fn is_live_member(group: &str, stat: &str) -> bool {
    let fields: Vec<_> = stat.rsplit(") ").next().unwrap_or_default().split(' ').take(3).collect();
    matches!(fields[..], [state, _, group_id] if group_id == group && !["Z", "X"].contains(&state))
}

/// The command's status as an exit code.
pub(crate) fn exit_code(status: ExitStatus) -> u8 {
    match (status.code(), status.signal()) {
        (Some(code), _) => u8::try_from(code).unwrap_or(u8::MAX),
        (None, Some(signal)) => exit::signal_code(signal),
        (None, None) => exit::INTERNAL,
    }
}

/// Describes the command's status for an error message.
pub(crate) fn describe(status: Option<ExitStatus>) -> String {
    match status.map(|status| (status.code(), status.signal())) {
        Some((Some(code), _)) => format!("the command exited with {code}"),
        Some((None, Some(signal))) => format!("the command was terminated by signal {signal}"),
        _ => "the command was sent SIGKILL and has not exited yet".to_owned(),
    }
}
