//! Finds out whether a command can start, without starting it.
//!
//! A job must know that before it takes its lock, because other machines would take the holder for a run.
//! A command is rejected only if it is certain to fail. The [shim](super::exec_shim) reports the rest.
//!
//! The check covers the file, its permissions and its `#!` interpreter, also behind `/usr/bin/env NAME`. On
//! Linux, it also covers a binary's format and loader. Other failures appear only under the lock, as when
//! the file is removed during the wait, and recognizing them needs `/proc`. A `--no-wait` call in that
//! moment finds the job running elsewhere. If it is unknown whether the kernel would run a binary, a job
//! first gives other machines 2 s. That applies to one with another word size, and in a container to one
//! that needs an emulator.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use lockkit_core::url::redact_input;
use rustix::fs::{Access, access};
use rustix::io::Errno;

use super::binary::{self, Format};

/// The search path if `PATH` is not set.
const DEFAULT_PATH: &str = "/bin:/usr/bin";

/// How many bytes Linux reads to identify a file's format.
const HEADER_LENGTH: u64 = 256;

/// How many interpreters are followed, since each can be a script.
const MAX_DEPTH: usize = 4;

/// The result of a [`check`] that has found no fault.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Start {
    Expected,
    /// This file or its interpreter has a foreign format, which only an emulator could run.
    Uncertain(PathBuf),
}

/// Checks `command` and the programs that it needs to start, searching `PATH` as `execvp` does.
pub(crate) fn check(command: &OsStr) -> io::Result<Start> {
    search(command, MAX_DEPTH)
}

fn search(command: &OsStr, depth: usize) -> io::Result<Start> {
    if command.as_bytes().contains(&b'/') {
        return check_file(Path::new(command), depth);
    }
    let path = std::env::var_os("PATH").unwrap_or_else(|| DEFAULT_PATH.into());
    let mut failure = io::Error::from(Errno::NOENT);
    for directory in std::env::split_paths(&path) {
        let file = directory.join(command);
        match check_file(&file, depth) {
            Ok(start) => return Ok(start),
            Err(error) if error.kind() == ErrorKind::PermissionDenied || file.exists() => {
                failure = error;
            }
            Err(_) => {}
        }
    }
    Err(failure)
}

fn check_file(path: &Path, depth: usize) -> io::Result<Start> {
    check_permission(path)?;
    // A program need not be readable.
    let Ok((file, header)) = read_header(path) else { return Ok(Start::Expected) };
    if let Some(script) = header.strip_prefix(b"#!") {
        let Some(depth) = depth.checked_sub(1) else { return Ok(Start::Expected) };
        return Ok(match check_interpreter(script, depth)? {
            Start::Expected => Start::Expected,
            Start::Uncertain(_) => Start::Uncertain(path.into()),
        });
    }
    let own_header = || Some(read_header(Path::new("/proc/self/exe")).ok()?.1);
    match binary::format(path, &file, &header, own_header) {
        Format::Supported => Ok(Start::Expected),
        Format::NeedsLoader(loader) => {
            check_permission(&loader)
                .map_err(|error| about("loader", loader.as_os_str(), &error))?;
            Ok(Start::Expected)
        }
        Format::Foreign => Ok(Start::Uncertain(path.into())),
        Format::Unsupported => Err(Errno::NOEXEC.into()),
    }
}

fn check_permission(path: &Path) -> io::Result<()> {
    access(path, Access::EXEC_OK)?;
    if path.is_file() { Ok(()) } else { Err(Errno::ACCESS.into()) }
}

fn read_header(path: &Path) -> io::Result<(File, Vec<u8>)> {
    let file = File::open(path)?;
    let mut header = Vec::new();
    (&file).take(HEADER_LENGTH).read_to_end(&mut header)?;
    Ok((file, header))
}

/// `script` is the text after `#!`.
fn check_interpreter(script: &[u8], depth: usize) -> io::Result<Start> {
    // Kernels differ in how they treat a line that is longer than the header.
    let Some(end) = script.iter().position(|byte| matches!(byte, b'\n' | 0)) else {
        return Ok(Start::Expected);
    };
    let words = script.get(..end).unwrap_or_default().split(|byte| matches!(byte, b' ' | b'\t'));
    let words: Vec<_> = words.filter(|word| !word.is_empty()).map(OsStr::from_bytes).collect();
    let Some((&interpreter, arguments)) = words.split_first() else { return Ok(Start::Expected) };
    let start = check_file(Path::new(interpreter), depth)
        .map_err(|error| about("interpreter", interpreter, &error))?;
    if Path::new(interpreter).ends_with("env")
        && let &[program] = arguments
        && is_program_name(program)
    {
        return search(program, depth).map_err(|error| about("interpreter", program, &error));
    }
    Ok(start)
}

/// Whether `env` takes `word` for a program, rather than an option or a variable.
fn is_program_name(word: &OsStr) -> bool {
    !word.as_bytes().starts_with(b"-") && !word.as_bytes().contains(&b'=')
}

/// Attributes `error` to the command's interpreter or loader.
fn about(role: &str, program: &OsStr, error: &io::Error) -> io::Error {
    let program = program.to_string_lossy();
    io::Error::new(error.kind(), format!("its {role} {}: {error}", redact_input(&program)))
}
