//! Starts the command with a parent-death signal, so that it is killed if lockkit dies.
//!
//! A process can set `PR_SET_PDEATHSIG` only for itself, and `pre_exec` is unsafe. lockkit
//! therefore spawns its own executable as a shim, which sets the signal and suspends itself. Once
//! the supervisor has the process group ID, lockkit sends SIGCONT and the shim executes the
//! command.

use std::ffi::{OsStr, OsString};
use std::io::ErrorKind;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};

use lockkit_core::url::shown;
use rustix::fs::{Access, access};
use rustix::io::Errno;

use crate::output::exit;
use crate::output::stderr;

/// The internal subcommand that runs [`main`].
pub(crate) const SUBCOMMAND: &str = ".exec-shim";

/// The running executable, even if its file has been replaced.
const CURRENT_EXE: &str = "/proc/self/exe";

pub(crate) fn is_supported() -> bool {
    cfg!(target_os = "linux") && std::fs::exists(CURRENT_EXE).unwrap_or(false)
}

/// Prepares `command` to run through the shim, or directly if the shim is not supported.
pub(crate) fn command(command: &[OsString]) -> Command {
    if is_supported() {
        let mut builder = Command::new(CURRENT_EXE);
        builder.arg0("lockkit").arg(SUBCOMMAND).arg(std::process::id().to_string()).args(command);
        return builder;
    }
    let (program, args) =
        command.split_first().map_or_else(Default::default, |(p, a)| (p.clone(), a.to_vec()));
    let mut builder = Command::new(program);
    builder.args(args);
    builder
}

/// The entry point of the shim. `args` is `PARENT_PID CMD ARGS...`.
pub(crate) fn main(mut args: impl Iterator<Item = OsString>) -> ExitCode {
    let parent = args.next().and_then(|arg| arg.to_str()?.parse().ok());
    let (Some(parent), Some(command)) = (parent, args.next()) else {
        stderr::print(format_args!("`{SUBCOMMAND}` is an internal subcommand"));
        return ExitCode::from(exit::USAGE);
    };
    if !attach_to_parent(parent) {
        // lockkit died before the parent-death signal was set, so the lock is no longer renewed.
        return ExitCode::from(exit::signal_code(9));
    }
    let error = Command::new(&command).args(args).exec();
    stderr::print(error_message(&command, &error));
    ExitCode::from(error_code(&error))
}

/// Describes a failure to start `command`. Redacts `NAME=value`, which may contain a password.
pub(crate) fn error_message(command: &OsStr, error: &std::io::Error) -> String {
    let command = command.to_string_lossy();
    match assigned_variable(&command) {
        Some(name) => {
            format!("cannot run {name}=…: {error}; to set a variable, use `env {name}=… COMMAND`")
        }
        None => format!("cannot run {}: {error}", shown(&command)),
    }
}

/// Returns `NAME` if `arg` is a shell assignment of the form `NAME=value`.
pub(crate) fn assigned_variable(arg: &str) -> Option<&str> {
    let (name, _) = arg.split_once('=')?;
    let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
    (!name.is_empty() && name.chars().all(is_name)).then_some(name)
}

/// Checks that `command` exists and is executable, searching `PATH` as `execvp` does.
pub(crate) fn check_executable(command: &OsStr) -> std::io::Result<()> {
    let check = |path: &Path| {
        access(path, Access::EXEC_OK)?;
        if path.is_dir() { Err(Errno::ACCESS) } else { Ok(()) }
    };
    if command.as_encoded_bytes().contains(&b'/') {
        return Ok(check(Path::new(command))?);
    }
    let path = std::env::var_os("PATH").unwrap_or_else(|| DEFAULT_PATH.into());
    let mut found = Err(Errno::NOENT);
    for directory in std::env::split_paths(&path) {
        match check(&directory.join(command)) {
            Err(Errno::ACCESS) => found = Err(Errno::ACCESS),
            Err(_) => {}
            Ok(()) => return Ok(()),
        }
    }
    Ok(found?)
}

/// The search path if `PATH` is not set.
const DEFAULT_PATH: &str = "/bin:/usr/bin";

/// The exit code for a command that cannot be started.
pub(crate) fn error_code(error: &std::io::Error) -> u8 {
    match error.kind() {
        ErrorKind::NotFound => exit::NOT_FOUND,
        // The system is out of processes or memory; the command itself may be valid.
        ErrorKind::WouldBlock | ErrorKind::OutOfMemory => exit::INTERNAL,
        _ => exit::NOT_EXECUTABLE,
    }
}

/// Sets the parent-death signal and waits for SIGCONT. Returns `false` if `parent` has already
/// died.
#[cfg(target_os = "linux")]
fn attach_to_parent(parent: i32) -> bool {
    use rustix::process::{
        Pid, Signal, getpid, getppid, kill_process, set_parent_process_death_signal,
    };

    // If this fails, the supervisor still kills the group.
    let _ = set_parent_process_death_signal(Some(Signal::KILL));
    let parent_alive = getppid().map(Pid::as_raw_nonzero).is_some_and(|pid| pid.get() == parent);
    parent_alive && kill_process(getpid(), Signal::STOP).is_ok()
}

#[cfg(not(target_os = "linux"))]
fn attach_to_parent(_: i32) -> bool {
    true
}
