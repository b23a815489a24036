//! Runs the command of a `--fault`.

use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};

use super::holder::wait_until;
use crate::cli::output::stderr;
use crate::cli::process::child::describe;

/// The time between SIGTERM and SIGKILL, in which a script's trap can undo its fault.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// A shell in its own process group.
pub(super) struct FaultCommand {
    shell: Child,
    exited: bool,
}

impl FaultCommand {
    pub(super) fn start(script: &str, service: &str, fault: &str) -> Result<Self, String> {
        stderr::flush();
        // The report goes to stdout. A pipe would not do, because a daemon would keep it open.
        let shell = Command::new("sh")
            .args(["-c", script])
            .env("LOCKKIT_SERVICE", service)
            .env("LOCKKIT_FAULT", fault)
            .stdin(Stdio::null())
            .stdout(std::io::stderr())
            .process_group(0)
            .spawn()
            .map_err(|error| format!("cannot start the command: {error}"))?;
        Ok(Self { shell, exited: false })
    }

    /// Waits for the shell to exit successfully.
    pub(super) async fn wait(&mut self, timeout: Duration) -> Result<(), String> {
        let Some(status) = wait_until(timeout, || self.shell.try_wait().transpose()).await else {
            let timeout = humantime::format_duration(timeout);
            return Err(format!("the command timed out after {timeout}"));
        };
        self.exited = true;
        match status {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(describe(Some(status))),
            Err(error) => Err(format!("cannot wait for the command: {error}")),
        }
    }

    /// Terminates the process group, unless the shell has exited by itself. Servers that a
    /// completed command has restarted therefore keep running.
    pub(super) async fn terminate(&mut self) {
        let group = Pid::from_child(&self.shell);
        for signal in [Signal::TERM, Signal::KILL] {
            if self.exited {
                return;
            }
            // An error means that the group has ended.
            let _ = kill_process_group(group, signal);
            let ended = || {
                let _ = self.shell.try_wait();
                test_kill_process_group(group).err()
            };
            let limit = if signal == Signal::TERM { GRACE_PERIOD } else { GRACE_PERIOD / 10 };
            self.exited = wait_until(limit, ended).await.is_some();
        }
        self.exited = true;
    }
}
