//! `lockkit doctor`: checks a deployment and reports its capabilities.

pub(crate) mod args;
mod checks;
mod members;
mod servers;

use std::fmt;

use serde::Serialize;

use self::args::DoctorArgs;
use crate::cli::output::capabilities::CapabilityReport;
use crate::cli::output::escaped;
use crate::cli::output::exit::{Exit, WARNINGS};
use crate::cli::output::stdout::{print, print_json};
use crate::cli::process::signals::Signals;
use crate::cli::store;
use crate::cli::store::selection::SelectedStore;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Severity {
    Ok,
    Warning,
    Error,
}

/// The result of one check. Scripts match on the values of `check`, so do not rename them.
#[derive(Debug, Serialize)]
struct Finding {
    check: &'static str,
    severity: Severity,
    text: String,
}

/// The report. Its JSON field names are stable.
#[derive(Debug, Serialize)]
struct Diagnosis {
    backend: &'static str,
    severity: Severity,
    findings: Vec<Finding>,
    capabilities: CapabilityReport,
}

pub(crate) async fn doctor(args: DoctorArgs) -> Result<Exit, Exit> {
    let selection = match &args.service {
        Some(url) => SelectedStore::from_url(url, &args.store.requirements),
        None => SelectedStore::resolve(&args.store)?,
    };
    let selection = selection.for_test_keys();
    let clients = [selection.open()?, selection.open()?];
    let (mut signals, mut findings) = (Signals::register()?, Vec::new());
    let result = tokio::select! {
        signal = signals.next() => Err(Exit::signal(signal, "running checks")),
        result = checks::run_all(selection.url(), &clients, &mut findings) => Ok(result),
    };
    // Clean up after a signal too, or a leftover lock would block the next `lockkit doctor`.
    store::close_all(clients.iter()).await;
    let code = match result? {
        Ok(()) => None,
        Err((check, error)) => {
            findings.push(Finding { check, severity: Severity::Error, text: error.to_string() });
            Some(Exit::from(error).code)
        }
    };
    let severity = findings.iter().map(|finding| finding.severity).max().unwrap_or(Severity::Ok);
    let capabilities = clients[0].core().capabilities();
    let backend = capabilities.name;
    let diagnosis = Diagnosis { backend, severity, findings, capabilities: capabilities.into() };
    if args.json { print_json(&diagnosis) } else { print(&diagnosis) }?;
    let by_severity = if severity == Severity::Ok { 0 } else { WARNINGS };
    Ok(Exit::silent(code.unwrap_or(by_severity)))
}

impl fmt::Display for Diagnosis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Finding { check, severity, text } in &self.findings {
            let severity = match severity {
                Severity::Ok => "ok",
                Severity::Warning => "WARNING",
                Severity::Error => "ERROR",
            };
            writeln!(f, "{severity:<8} {check:<9} {}", escaped(text))?;
        }
        match self.backend {
            "migration" => writeln!(f, "\nCapabilities of the migration")?,
            scheme => writeln!(f, "\nCapabilities of `{scheme}:`")?,
        }
        for (name, value) in self.capabilities.entries() {
            writeln!(f, "  {name:<26} {value}")?;
        }
        write!(f, "  {}", self.capabilities.two_holders)
    }
}
