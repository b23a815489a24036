//! Prints results to stdout, and progress and errors to stderr.

use std::io::{IsTerminal, Write};

use serde::Serialize;

use crate::Result;

/// The results of all rounds.
#[derive(Debug, Serialize)]
pub(crate) struct Summary {
    pub(crate) backend: String,
    pub(crate) rounds: Vec<Outcome>,
}

/// The result of one round.
#[derive(Debug, Serialize)]
pub(crate) struct Outcome {
    pub(crate) name: &'static str,
    pub(crate) stock: i64,
    pub(crate) sold: i64,
    pub(crate) oversold: i64,
    pub(crate) refused: i64,
}

/// Prints the results as JSON or as a table.
pub(crate) fn result(summary: &Summary, json: bool) -> Result<()> {
    let mut out = std::io::stdout().lock();
    if json {
        writeln!(out, "{}", serde_json::to_string(summary)?)?;
        return Ok(());
    }
    writeln!(
        out,
        "{:<28} {:>7} {:>7} {:>9} {:>8}",
        "round", "stock", "sold", "oversold", "refused"
    )?;
    for Outcome { name, stock, sold, oversold, refused } in &summary.rounds {
        writeln!(out, "{name:<28} {stock:>7} {sold:>7} {oversold:>9} {refused:>8}")?;
    }
    writeln!(
        out,
        "\nThe lockkit rounds used the `{}` backend.\noversold: sales beyond the initial stock",
        summary.backend
    )?;
    writeln!(out, "refused: late writes rejected because of a stale fencing token")?;
    Ok(())
}

/// Sends a line to the parent process.
pub(crate) fn send_to_parent(line: &str) {
    let mut out = std::io::stdout().lock();
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}

pub(crate) fn error(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}

/// Overwrites the progress line, if stderr is a terminal.
pub(crate) fn progress(line: &str) {
    if std::io::stderr().is_terminal() {
        let _ = write!(std::io::stderr(), "\r\x1b[K{line}");
    }
}

/// Erases the progress line.
pub(crate) fn clear() {
    progress("\r");
}
