//! Prints text and JSON on standard output.

use std::fmt::Display;
use std::io::{ErrorKind, IsTerminal, Write};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::Signal;
use serde::Serialize;

use super::escape::{escaped_json, escaped_lines};
use super::exit::{self, Exit};
use super::table::{Table, Width};

/// Prints `value` and a newline. Escapes control characters except newlines. If the pipe is
/// closed (`| head`), fails silently with the exit code of SIGPIPE.
pub(crate) fn print(value: impl Display) -> Result<(), Exit> {
    print_verbatim(escaped_lines(&value.to_string()))
}

/// Prints a table. If it has no rows, prints `if_empty` on a terminal, and nothing for a script.
pub(crate) fn print_listing<const N: usize>(
    header: [&str; N],
    rows: Vec<[String; N]>,
    if_empty: &str,
) -> Result<(), Exit> {
    if !rows.is_empty() {
        let rows = [header.map(str::to_owned)].into_iter().chain(rows);
        return print(Table::new(rows).render(Width::of_stdout()));
    }
    if std::io::stdout().is_terminal() {
        return print(Table::paragraph(if_empty).render(Width::of_stdout()));
    }
    Ok(())
}

/// Like [`print()`], but without escaping. Use it only for code that lockkit generates.
pub(crate) fn print_verbatim(value: impl Display) -> Result<(), Exit> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{value}").and_then(|()| out.flush()).map_err(|error| match error.kind() {
        ErrorKind::BrokenPipe => broken_pipe(),
        _ => Exit::new(exit::INTERNAL, format!("cannot write to stdout: {error}")),
    })
}

/// Detects a closed pipe without writing, so that `watch` exits even if it has nothing to print.
pub(crate) fn check_reader() -> Result<(), Exit> {
    let out = std::io::stdout();
    let mut pipe = [PollFd::new(&out, PollFlags::empty())];
    match poll(&mut pipe, Some(&Timespec::default())) {
        Ok(1) if pipe[0].revents().contains(PollFlags::ERR) => Err(broken_pipe()),
        _ => Ok(()),
    }
}

fn broken_pipe() -> Exit {
    Exit::silent(exit::signal_code(Signal::PIPE.as_raw()))
}

/// Prints one line of JSON.
pub(crate) fn print_json(value: &impl Serialize) -> Result<(), Exit> {
    print_verbatim(json(value)?)
}

/// Serializes `value` as one line of JSON.
pub(crate) fn json(value: &impl Serialize) -> Result<String, Exit> {
    serde_json::to_string(value)
        .map(|json| escaped_json(&json))
        .map_err(|error| Exit::new(exit::INTERNAL, format!("cannot write JSON: {error}")))
}
