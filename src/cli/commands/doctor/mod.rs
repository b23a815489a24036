//! `lockkit doctor`: checks a deployment and reports its capabilities.

pub(crate) mod args;
mod checks;
mod members;
mod servers;

use std::fmt;

use serde::Serialize;

use self::args::DoctorArgs;
pub(super) use self::checks::run_all;
use crate::cli::output::capabilities::CapabilityReport;
use crate::cli::output::escaped;
use crate::cli::output::exit::{Exit, WARNINGS};
use crate::cli::output::stdout::{print, print_json};
use crate::cli::process::signals::Signals;
use crate::cli::store;
use crate::cli::store::selection::SelectedStore;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Severity {
    Ok,
    Warning,
    Error,
}

/// The result of one check. Scripts match on the values of `check`, so do not rename them.
#[derive(Debug, Serialize)]
pub(super) struct Finding {
    pub(super) check: &'static str,
    pub(super) severity: Severity,
    pub(super) text: String,
}

/// The results of all checks. `lockkit compare` also uses the data behind the findings.
#[derive(Default)]
pub(super) struct Examination {
    pub(super) findings: Vec<Finding>,
    /// The servers in the URL, followed by the other members of their cluster.
    pub(super) members: Vec<Member>,
    /// The servers that described themselves.
    pub(super) servers: Vec<crate::Server>,
}

pub(super) struct Member {
    /// The role, possibly followed by a name. `None` if the server is not in the member list.
    pub(super) description: Option<String>,
    /// Every known `host:port` of the server.
    pub(super) addresses: Vec<String>,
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
    let (mut signals, mut examination) = (Signals::register()?, Examination::default());
    let result = tokio::select! {
        signal = signals.next() => Err(Exit::signal(signal, "running checks")),
        result = run_all(selection.url(), &clients, &mut examination) => Ok(result),
    };
    // Clean up after a signal too, or a leftover lock would block the next `lockkit doctor`.
    store::close_all(clients.iter()).await;
    let mut findings = examination.findings;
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
                // These checks report nothing if they pass.
                Severity::Ok if matches!(*check, "jobs" | "fences" | "privileges") => "NOTE",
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
