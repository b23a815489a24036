//! lockkit's handle to the command, which it starts and observes through the supervisor.

use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use crate::BootInstant;
use rustix::process::{Pid, Signal, getpid, kill_process};
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

use super::channel::{self, Message, Report};
use super::descendants::{Descendants, KILL_INTERVAL, Scope};
use super::orphans::{self, OrphanReaper};
use super::{exec_shim, procfs, signals, supervisor};
use crate::cli::output::exit::{self, Exit};
use crate::cli::output::stderr;

/// What to run.
#[derive(Debug)]
pub(crate) struct Launch<'a> {
    pub(crate) command: &'a [OsString],
    /// The variables to set, or to remove if the value is `None`.
    pub(crate) environment: &'a [(&'a str, Option<String>)],
    /// Whether the command stays in lockkit's process group.
    pub(crate) share_group: bool,
    /// When the supervisor kills the command, unless it receives a new deadline first.
    pub(crate) deadline: BootInstant,
}

/// The running command. Dropping it lets any remaining descendants continue.
#[derive(Debug)]
pub(crate) struct Child {
    supervisor: std::process::Child,
    socket: UnixStream,
    descendants: Descendants,
    witness: Option<Pid>,
    /// Whether all of lockkit's descendants stem from the supervisor.
    only_child: bool,
    last_deadline: BootInstant,
    status: Option<ExitStatus>,
    supervised: bool,
    all_exited: bool,
}

/// A state change of the command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StateChange {
    Exited(ExitStatus),
    /// The command was suspended by this signal.
    Stopped(i32),
}

impl Child {
    /// Starts the supervisor, and waits until it has spawned the command.
    pub(crate) async fn start(launch: &Launch<'_>, reaper: &OrphanReaper) -> Result<Self, Exit> {
        let mut child = Self::spawn_supervisor(launch).map_err(|error| not_started(&error))?;
        reaper.exclude(Pid::from_child(&child.supervisor));
        // If this fails, the supervisor has exited, and its last report gives the cause.
        let _ = child.socket.write_all(&channel::encode_command(launch.command)).await;
        let mut report = child.receive().await;
        if let Some(Report::Witness(pid)) = report {
            child.witness = Pid::from_raw(pid);
            report = child.receive().await;
        }
        match report {
            Some(Report::Started(pid)) => child.descendants.command = Pid::from_raw(pid),
            Some(Report::Failed(errno)) => {
                return Err(not_started(&io::Error::from_raw_os_error(errno)));
            }
            Some(Report::Expired) => return Err(lost_before_start()),
            _ => child.on_supervisor_death(),
        }
        if let Some(command) = child.descendants.command {
            reaper.exclude(command);
        }
        Ok(child)
    }

    fn spawn_supervisor(launch: &Launch<'_>) -> io::Result<Self> {
        let (socket, remote) = std::os::unix::net::UnixStream::pair()?;
        channel::send_first(&socket, launch.deadline)?;
        // A suspended supervisor must not block lockkit.
        socket.set_nonblocking(true)?;
        let socket = UnixStream::from_std(socket)?;
        let mut builder = supervisor::command(launch.share_group);
        builder.stdin(OwnedFd::from(remote));
        for (name, value) in launch.environment {
            match value {
                Some(value) => builder.env(name, value),
                None => builder.env_remove(name),
            };
        }
        let only_child = !orphans::has_children();
        // If the supervisor is killed, lockkit takes over its children.
        orphans::set_adopting(procfs::is_available());
        let supervisor = signals::with_handled_blocked(|| builder.spawn())?;
        let descendants = Descendants { root: Some(Pid::from_child(&supervisor)), command: None };
        let last_deadline = launch.deadline;
        Ok(Self {
            supervisor,
            socket,
            descendants,
            witness: None,
            only_child,
            last_deadline,
            status: None,
            supervised: true,
            all_exited: false,
        })
    }

    /// The command's process ID, while it is certain to refer to the command.
    pub(crate) fn pid(&self) -> Option<Pid> {
        self.descendants.command
    }

    pub(crate) fn signal(&self, signal: Signal, scope: Scope) {
        self.descendants.signal(signal, scope);
        self.resume_supervisor();
    }

    /// The termination signals that were ever sent to the [witness](super::witness), if there is one.
    pub(crate) fn witnessed_signals(&self) -> Vec<Signal> {
        self.witness.map_or_default(signals::pending)
    }

    /// Replaces [`Launch::deadline`].
    pub(crate) fn set_deadline(&mut self, deadline: BootInstant) {
        if self.last_deadline != deadline && channel::send_deadline(&self.socket, deadline) {
            self.last_deadline = deadline;
        }
    }

    /// Waits until the command exits or is suspended. Cancel-safe.
    pub(crate) async fn wait_for_state_change(&mut self) -> StateChange {
        loop {
            if let Some(status) = self.status {
                return StateChange::Exited(status);
            }
            if let Some(signal) = self.update().await {
                return StateChange::Stopped(signal);
            }
        }
    }

    /// Waits until the command and its descendants have exited. Without `/proc`, waits only for the
    /// command. Cancel-safe.
    pub(crate) async fn wait_for_all(&mut self) {
        while self.supervised && !self.all_exited {
            self.update().await;
        }
        while !self.supervised && self.only_child && orphans::has_running_children() {
            sleep(KILL_INTERVAL).await;
        }
    }

    /// Sends SIGKILL until [`wait_for_all`](Self::wait_for_all) completes, and at least once.
    pub(crate) async fn kill_all(&mut self) {
        loop {
            self.descendants.kill();
            self.resume_supervisor();
            if timeout(KILL_INTERVAL, self.wait_for_all()).await.is_ok() {
                return;
            }
        }
    }

    /// Applies the next report. If the command was suspended, returns the signal. Cancel-safe.
    async fn update(&mut self) -> Option<i32> {
        match self.receive().await {
            Some(Report::Stopped(signal)) => return Some(signal),
            Some(Report::Exited(status)) => self.status = Some(ExitStatus::from_raw(status)),
            Some(Report::AllExited) => self.all_exited = true,
            _ => self.on_supervisor_death(),
        }
        None
    }

    /// Returns the next report, or `None` if the supervisor has died. Cancel-safe.
    async fn receive(&self) -> Option<Report> {
        let mut message = Message::default();
        loop {
            self.socket.readable().await.ok()?;
            match self.socket.try_read(&mut message) {
                Ok(length) if length == message.len() => return Report::decode(message),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                _ => return None,
            }
        }
    }

    /// Kills the command, which must not run unsupervised, as its parent-death signal does on Linux.
    fn on_supervisor_death(&mut self) {
        stderr::print("the supervisor process has died");
        // Its children are handed over only after it has closed the socket.
        self.end_supervisor();
        self.supervised = false;
        self.witness = None;
        self.descendants.root = self.only_child.then(getpid);
        self.descendants.kill();
        if !procfs::is_available() {
            // PID 1 has adopted the command, and is about to reap it.
            self.descendants.command = None;
        }
        self.status.get_or_insert(ExitStatus::from_raw(Signal::KILL.as_raw()));
    }

    /// A suspended supervisor could not report the effect of a signal.
    fn resume_supervisor(&self) {
        if self.supervised {
            let _ = kill_process(Pid::from_child(&self.supervisor), Signal::CONT);
        }
    }

    fn end_supervisor(&mut self) {
        let _ = self.supervisor.kill();
        let _ = self.supervisor.wait();
    }

    /// Whether the exit status is that of the shim, which could not execute the command.
    pub(crate) fn has_failed_to_start(&self) -> bool {
        self.pid().is_some_and(exec_shim::has_failed)
    }

    /// Returns the exit status, or `None` if the command is still running.
    pub(crate) fn finish(self) -> Option<ExitStatus> {
        self.status
    }
}

/// Kills the supervisor before the socket closes, which it would take for the death of lockkit.
impl Drop for Child {
    fn drop(&mut self) {
        // Adopt and reap the command, because PID 1 in a container may not reap orphans.
        orphans::set_adopting(true);
        self.end_supervisor();
        orphans::set_adopting(false);
        orphans::reap_all();
    }
}

fn not_started(error: &io::Error) -> Exit {
    let remedy = match error.kind() {
        io::ErrorKind::WouldBlock => "; raise the limit on processes",
        io::ErrorKind::NotFound => "; mount /proc, or start lockkit by its path",
        _ => "",
    };
    let exe = exec_shim::current_exe();
    let exe = exe.display();
    let reason = format!("cannot start the command and its supervisor ({exe}): {error}{remedy}");
    Exit::new(exit::INTERNAL, reason)
}

/// The lock was lost during start-up, for example because the machine was suspended.
pub(crate) fn lost_before_start() -> Exit {
    Exit::new(exit::LOST, "the lock was lost before the command started")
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
