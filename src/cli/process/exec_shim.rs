//! Prepares the command's process, and then executes the command.
//!
//! A process can set its signal mask and parent-death signal only for itself, and `pre_exec` is
//! unsafe. The supervisor therefore spawns lockkit's executable as a shim.
//!
//! `setpriv` could set the parent-death signal too, but it is not installed everywhere.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use lockkit_core::url::shown;
use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::process::{Pid, getppid};

use super::{procfs, signals};
use crate::cli::output::exit;
use crate::cli::output::stderr;

/// The internal subcommand that runs [`main`].
pub(crate) const SUBCOMMAND: &str = ".exec-shim";

/// The path by which lockkit starts its helper processes.
pub(crate) fn current_exe() -> PathBuf {
    if procfs::is_available() && !is_emulated() {
        // This works even if the file has been replaced.
        return "/proc/self/exe".into();
    }
    let by_name = |_| std::env::args_os().next().unwrap_or_default().into();
    std::env::current_exe().unwrap_or_else(by_name)
}

/// Whether `/proc/self/exe` would start another program, such as valgrind. That program redirects the
/// link when it is opened, but not when it is examined or executed.
fn is_emulated() -> bool {
    let opened = File::open("/proc/self/exe").and_then(|file| file.metadata());
    match (opened, std::fs::metadata("/proc/self/exe")) {
        (Ok(opened), Ok(examined)) => opened.len() != examined.len(),
        _ => false,
    }
}

/// Prepares `command` to run through the shim.
pub(super) fn command(command: &[OsString]) -> Command {
    let mut builder = Command::new(current_exe());
    builder.arg0("lockkit").arg(SUBCOMMAND).arg(std::process::id().to_string()).args(command);
    builder
}

/// The entry point of the shim. `args` is `PARENT_PID CMD ARGS...`.
pub(crate) fn main(mut args: impl Iterator<Item = OsString>) -> ExitCode {
    let parent = args.next().and_then(|arg| arg.to_str()?.parse::<i32>().ok());
    let (Some(parent), Some(command)) = (parent, args.next()) else {
        stderr::print(format_args!("`{SUBCOMMAND}` is an internal subcommand"));
        return ExitCode::from(exit::USAGE);
    };
    // This kills at least the command if lockkit and the supervisor are killed together.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL));
    if Pid::as_raw(getppid()) != parent {
        // The supervisor died before the parent-death signal was set.
        return ExitCode::from(exit::signal_code(9));
    }
    signals::unblock_handled();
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
