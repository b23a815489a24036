//! A helper process that kills the command's process group if lockkit cannot.
//!
//! lockkit sends it the group ID through a pipe, followed by a new deadline after each renewal. The
//! supervisor kills the group when the pipe closes (lockkit was killed) or the deadline passes
//! (lockkit is suspended). The exec shim's parent-death signal is not enough, because it does not
//! reach the command's children.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdin, Command, ExitCode, Stdio};
use std::time::Duration;

use lockkit::BootInstant;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, Signal, kill_process_group};

/// The internal subcommand that runs [`main`]. Do not rename it: on systems other than Linux, if
/// lockkit is upgraded while a `lockkit run` waits for its lock, the old process starts the new
/// executable with this subcommand.
pub(crate) const SUBCOMMAND: &str = ".warden";

/// A handle to the supervisor process.
#[derive(Debug)]
pub(crate) struct Supervisor {
    process: Child,
    pipe: ChildStdin,
    last_deadline: BootInstant,
}

impl Supervisor {
    /// Spawns the supervisor. Returns `None` on failure, in which case only the parent-death signal
    /// stops the command if lockkit dies.
    pub(crate) fn start() -> Option<Self> {
        let exe = if cfg!(target_os = "linux") {
            "/proc/self/exe".into()
        } else {
            std::env::current_exe().ok()?
        };
        // The environment may contain passwords, so pass only the dynamic loader's variables.
        let loader_variables = std::env::vars_os().filter(|(name, _)| {
            let name = name.to_string_lossy();
            name.starts_with("LD_") || name.starts_with("DYLD_")
        });
        let mut process = Command::new(exe)
            .env_clear()
            .envs(loader_variables)
            .arg0("lockkit-warden")
            .arg(SUBCOMMAND)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .current_dir("/")
            .process_group(0)
            .spawn()
            .ok()?;
        let pipe = process.stdin.take()?;
        // A suspended supervisor must not block lockkit.
        let flags = rustix::fs::fcntl_getfl(&pipe).ok()?;
        rustix::fs::fcntl_setfl(&pipe, flags | rustix::fs::OFlags::NONBLOCK).ok()?;
        Some(Self { process, pipe, last_deadline: BootInstant::FAR_FUTURE })
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_child(&self.process)
    }

    /// Sets the process group to kill. Must be called once, before any deadline is sent.
    pub(crate) fn set_group(&mut self, group: Pid) {
        self.send(u64::from(group.as_raw_nonzero().get().unsigned_abs()));
    }

    /// Sets the time at which the group is killed, unless a new deadline arrives first.
    pub(crate) fn set_deadline(&mut self, deadline: BootInstant) {
        if self.last_deadline != deadline {
            self.last_deadline = deadline;
            self.send(deadline.as_nanos());
        }
    }

    fn send(&mut self, number: u64) {
        // Pipe writes of up to `PIPE_BUF` bytes are atomic.
        let _ = self.pipe.write(&number.to_ne_bytes());
    }
}

/// Kills the supervisor before its pipe closes. Otherwise the supervisor would assume that lockkit
/// had died and would kill the group.
impl Drop for Supervisor {
    fn drop(&mut self) {
        let _ = self.process.kill();
        // Reap it here, because PID 1 in a container may not reap orphans.
        let _ = self.process.wait();
    }
}

/// The entry point of the supervisor process.
pub(crate) fn main() -> ExitCode {
    let Ok(pipe) = std::io::stdin().as_fd().try_clone_to_owned() else { return ExitCode::FAILURE };
    let mut pipe = File::from(pipe);
    // Change the process name, so that `killall lockkit` does not kill the supervisor too.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::set_name(c"lk-warden");
    if let Some(group) = read(&mut pipe).and_then(to_pid) {
        supervise(&mut pipe, group);
    }
    ExitCode::SUCCESS
}

fn supervise(pipe: &mut File, group: Pid) {
    let mut deadline = BootInstant::FAR_FUTURE;
    while wait_readable(pipe, deadline.since(BootInstant::now())) {
        match read(pipe) {
            Some(number) => deadline = BootInstant::from_nanos(number),
            None => break,
        }
    }
    let _ = kill_process_group(group, Signal::KILL);
}

/// Waits for data or end of file. Returns `false` on timeout.
fn wait_readable(pipe: &File, timeout: Duration) -> bool {
    let timeout = Timespec::try_from(timeout).ok();
    loop {
        let mut pipes = [PollFd::new(pipe, PollFlags::IN)];
        match poll(&mut pipes, timeout.as_ref()) {
            Err(rustix::io::Errno::INTR) => {}
            Ok(0) => return false,
            _ => return true,
        }
    }
}

fn read(pipe: &mut File) -> Option<u64> {
    let mut number = [0; 8];
    pipe.read_exact(&mut number).ok().map(|()| u64::from_ne_bytes(number))
}

fn to_pid(number: u64) -> Option<Pid> {
    Pid::from_raw(i32::try_from(number).ok()?)
}
