//! Prepares the command's process, and then executes the command.
//!
//! A process can set its signal mask and parent-death signal only for itself, and `pre_exec` is
//! unsafe. The supervisor therefore spawns lockkit's executable as a shim.
//!
//! `setpriv` could set the parent-death signal too, but it is not installed everywhere.

use std::ffi::{CStr, CString, OsStr, OsString};
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::Arc;

use lockkit_core::url::redact_input;
use rustix::process::{Pid, Signal, getppid};

use super::executable::{self, Start};
use super::procfs::{self, Process};
use super::signals;
use crate::cli::output::exit;
use crate::cli::output::stderr;

/// The internal subcommand that runs [`main`].
pub(crate) const SUBCOMMAND: &str = ".exec-shim";

/// The process name of a shim that could not execute the command, whose exit code could also be the
/// command's. A command is named after its file, so its name has no slash.
const FAILED_NAME: &CStr = c"lockkit/failed";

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
    let _ = rustix::process::set_parent_process_death_signal(Some(Signal::KILL));
    if Pid::as_raw(getppid()) != parent {
        // The supervisor died before the parent-death signal was set.
        return ExitCode::from(exit::signal_code(9));
    }
    signals::unblock_handled();
    let error = match executable::check(&command) {
        Ok(Start::Expected) => Command::new(&command).args(args).exec(),
        Ok(Start::Uncertain(file)) => {
            let Err(error) = exec_without_shell(&file, &command, args);
            error
        }
        Err(error) => error,
    };
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::set_name(FAILED_NAME);
    stderr::print(error_message(&command, &error));
    ExitCode::from(error_code(&error))
}

/// `Command::exec` would pass a binary file that the kernel rejects to a shell, as a script.
fn exec_without_shell(
    file: &Path,
    command: &OsStr,
    args: impl Iterator<Item = OsString>,
) -> std::io::Result<!> {
    // Rust ignores SIGPIPE, which the command would inherit. A handler is reset to the default instead.
    signal_hook::flag::register(Signal::PIPE.as_raw(), Arc::default())?;
    let words = std::iter::once(command.to_owned()).chain(args);
    let words = words.map(|word| CString::new(word.as_bytes())).collect::<Result<Vec<_>, _>>()?;
    let Err(error) = nix::unistd::execv(&CString::new(file.as_os_str().as_bytes())?, &words);
    Err(error.into())
}

/// Whether `/proc` shows that the unreaped `shim` could not execute the command.
pub(super) fn has_failed(shim: Pid) -> bool {
    let is_failed = |shim: Process| shim.name.as_bytes() == FAILED_NAME.to_bytes();
    procfs::is_available() && Process::read(shim).is_some_and(is_failed)
}

/// Describes a failure to start `command`. Redacts `NAME=value`, which may contain a password.
pub(crate) fn error_message(command: &OsStr, error: &std::io::Error) -> String {
    let command = command.to_string_lossy();
    match assigned_variable(&command) {
        Some(name) => {
            format!("cannot run {name}=…: {error}; to set a variable, use `env {name}=… COMMAND`")
        }
        None => format!("cannot run {}: {error}", redact_input(&command)),
    }
}

/// Returns `NAME` if `arg` is a shell assignment of the form `NAME=value`.
pub(crate) fn assigned_variable(arg: &str) -> Option<&str> {
    let (name, _) = arg.split_once('=')?;
    let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
    (!name.is_empty() && name.chars().all(is_name)).then_some(name)
}

/// The exit code for a command that cannot be started.
pub(crate) fn error_code(error: &std::io::Error) -> u8 {
    match error.kind() {
        ErrorKind::NotFound => exit::NOT_FOUND,
        // The system is out of processes or memory; the command itself may be valid.
        ErrorKind::WouldBlock | ErrorKind::OutOfMemory => exit::INTERNAL,
        _ => exit::NOT_EXECUTABLE,
    }
}
