//! The command's parent process, which kills the command and its descendants if lockkit cannot.
//!
//! It does so when the socket closes (lockkit was killed) or the deadline passes (lockkit is
//! suspended). It adopts orphans, so that they remain its descendants. Otherwise it only reports the
//! command's state until lockkit kills it. It reaps the command only after lockkit has died, so the
//! kernel cannot reuse the command's process and group ID while lockkit sends signals to them.
//!
//! If the supervisor cannot start, the command does not run and lockkit exits with 70.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use crate::BootInstant;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, getpid, setsid, waitid};

use super::channel::{self, Message, Report};
use super::descendants::{Descendants, KILL_INTERVAL, KILL_TIMEOUT, SUPERVISOR_NAME};
use super::witness::Witness;
use super::{exec_shim, orphans, procfs};

/// The internal subcommand that runs [`main`]. It must remain stable.
pub(crate) const SUBCOMMAND: &str = ".warden";

const SHARED_GROUP: &str = "shared-group";
const SEPARATE_GROUP: &str = "separate-group";

/// The last arguments, which identify the version of the [`channel`]. Change them with it: without
/// `/proc`, a waiting lockkit whose executable is replaced starts another release as its supervisor.
const PROTOCOL: [&str; 2] = ["command-on-socket", "with-witness"];

/// Prepares a supervisor. Its standard input must be the socket.
pub(super) fn command(share_group: bool) -> Command {
    let mut builder = Command::new(exec_shim::current_exe());
    builder.arg(SUBCOMMAND);
    // Otherwise the supervisor finds the executable by this name.
    if std::env::current_exe().is_ok() {
        builder.arg0(&*SUPERVISOR_NAME.to_string_lossy());
    }
    if share_group {
        builder.arg(SHARED_GROUP);
    } else {
        builder.arg(SEPARATE_GROUP).process_group(0);
    }
    builder.args(PROTOCOL);
    builder
}

/// The entry point of the supervisor process. lockkit starts it with the usual signals blocked.
pub(crate) fn main(mut args: impl Iterator<Item = OsString>) -> ExitCode {
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::set_name(SUPERVISOR_NAME);
    let Ok(socket) = io::stdin().as_fd().try_clone_to_owned() else { return ExitCode::FAILURE };
    let socket = File::from(socket);
    let result = match args.next() {
        Some(mode) if args.eq(PROTOCOL) => run(&socket, mode == SHARED_GROUP),
        _ => Err(Errno::PROTO.into()),
    };
    if let Err(error) = result {
        Report::Failed(error.raw_os_error().unwrap_or(Errno::INVAL.raw_os_error())).send(&socket);
    }
    ExitCode::SUCCESS
}

/// Fails only if the command has not been spawned.
fn run(socket: &File, share_group: bool) -> io::Result<()> {
    let (mut deadline, stdin) = channel::receive_first(socket)?;
    // As arguments, the command's words would make `pkill -f COMMAND` kill the supervisor too.
    let shim = exec_shim::command(&channel::receive_command(socket)?);
    // A suspended lockkit must not block the supervisor.
    rustix::io::ioctl_fionbio(socket, true)?;
    let (sigchld, handler) = UnixStream::pair()?;
    signal_hook::low_level::pipe::register(Signal::CHILD.as_raw(), handler)?;
    // Without `/proc`, orphans could be neither found nor reaped.
    orphans::set_adopting(procfs::is_available());
    // A sender that signals the oldest process first must reach the witness before the command exits.
    let mut witness = Witness::start();
    let mut unreaped = Vec::new();
    if let Some(witness) = &witness {
        Report::Witness(witness.pid().as_raw_nonzero().get()).send(socket);
        unreaped.push(witness.pid());
    }
    if deadline <= BootInstant::now() {
        Report::Expired.send(socket);
        return Ok(());
    }
    let command = spawn(shim, stdin, share_group)?;
    unreaped.push(command);
    Report::Started(command.as_raw_nonzero().get()).send(socket);
    let _ = std::env::set_current_dir("/");

    let descendants = Descendants { root: Some(getpid()), command: Some(command) };
    let mut exit_reported = false;
    let mut all_reported = false;
    loop {
        let ready = wait_readable([socket.as_fd(), sigchld.as_fd()], deadline);
        if ready[0] {
            let Some(message) = read(socket) else { break };
            deadline = channel::decode_deadline(message);
        } else if deadline <= BootInstant::now() {
            kill(descendants);
            deadline = BootInstant::FAR_FUTURE;
        }
        if ready[1] {
            let _ = (&sigchld).read(&mut [0; 256]);
        }
        if !exit_reported && let Some(report) = poll_state(command) {
            let has_exited = matches!(report, Report::Exited(_));
            if has_exited {
                // It would count as a running descendant.
                drop(witness.take());
            }
            exit_reported = report.send(socket) && has_exited;
        }
        if exit_reported && !all_reported && !orphans::has_running_children() {
            all_reported = Report::AllExited.send(socket);
        }
        if ready[1] {
            orphans::reap_all_except(&unreaped);
        }
    }
    kill(descendants);
    orphans::reap_all();
    Ok(())
}

fn spawn(mut builder: Command, stdin: OwnedFd, share_group: bool) -> io::Result<Pid> {
    if !share_group {
        builder.process_group(0);
    }
    let command = Pid::from_child(&builder.stdin(stdin).spawn()?);
    if share_group {
        // Leave lockkit's group, to survive a SIGKILL that is sent to it. A new group in the same
        // session would not do: the kernel would no longer consider lockkit's group orphaned, and
        // would let Ctrl-Z suspend it even if there is no shell to resume it.
        let _ = setsid();
    }
    Ok(command)
}

fn poll_state(command: Pid) -> Option<Report> {
    let poll = |options| waitid(WaitId::Pid(command), options | WaitIdOptions::NOHANG).ok()?;
    // On macOS, this also returns a stopped child, which has neither a code nor a terminating signal.
    let exited = poll(WaitIdOptions::EXITED | WaitIdOptions::NOWAIT).and_then(|status| {
        let code = status.exit_status().map(|code| (code & 0xff) << 8);
        code.or(status.terminating_signal()).map(Report::Exited)
    });
    exited.or_else(|| poll(WaitIdOptions::STOPPED)?.stopping_signal().map(Report::Stopped))
}

fn kill(descendants: Descendants) {
    let start = Instant::now();
    descendants.kill();
    while orphans::has_running_children() && start.elapsed() < KILL_TIMEOUT {
        std::thread::sleep(KILL_INTERVAL);
        orphans::reap_all_except(descendants.command.as_slice());
        descendants.kill();
    }
}

/// Waits until `deadline` for data or end of file, and returns which descriptors have it.
fn wait_readable<const N: usize>(descriptors: [impl AsFd; N], deadline: BootInstant) -> [bool; N] {
    let mut polled =
        descriptors.each_ref().map(|descriptor| PollFd::new(descriptor, PollFlags::IN));
    let _ = rustix::io::retry_on_intr(|| {
        // Some systems reject a timeout of more than `i32::MAX` milliseconds.
        let timeout = deadline.since(BootInstant::now()).min(Duration::from_hours(1));
        poll(&mut polled, Timespec::try_from(timeout).ok().as_ref())
    });
    polled.map(|descriptor| !descriptor.revents().is_empty())
}

fn read(mut socket: &File) -> Option<Message> {
    let mut message = Message::default();
    socket.read_exact(&mut message).ok().map(|()| message)
}
