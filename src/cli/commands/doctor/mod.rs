//! `lockkit doctor`: checks a deployment and reports its capabilities.

pub(crate) mod args;
mod checks;
mod members;
mod servers;
mod text;
mod tls;
mod verdict;
mod whole_file;

use lockkit_core::support::{Check, Consequence, Finding, Status};
use serde::Serialize;

use self::args::DoctorArgs;
pub(super) use self::checks::run_all;
pub(super) use self::verdict::{Rating, Verdict};
use crate::cli::output::capabilities::CapabilityReport;
use crate::cli::output::exit::{Exit, WARNINGS};
use crate::cli::output::stdout::{print, print_json};
use crate::cli::output::table::Width;
use crate::cli::process::signals::Signals;
use crate::cli::store::env_file::Variables;
use crate::cli::store::selection::SelectedStore;
use crate::cli::store::{self, LockClient, location};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Severity {
    Ok,
    Warning,
    Error,
}

impl Severity {
    fn label(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Warning => "WARNING",
            Self::Error => "ERROR",
        }
    }
}

/// A [`Finding`] in the output. Scripts match on the values, so do not rename them.
#[derive(Debug, Serialize)]
struct Entry {
    check: &'static str,
    severity: Severity,
    text: String,
    name: &'static str,
    status: &'static str,
    consequence: &'static str,
    server: Option<String>,
    remedy: Option<String>,
    acknowledged: bool,
    #[serde(skip)]
    finding: Finding,
}

impl Entry {
    fn new(finding: Finding, acknowledged: bool) -> Self {
        Self {
            check: finding.topic,
            severity: if finding.is_warning() { Severity::Warning } else { Severity::Ok },
            text: finding.to_string(),
            name: finding.check.name(),
            status: match finding.status {
                Status::Passed => "passed",
                Status::Failed => "failed",
                Status::NotChecked => "not_checked",
            },
            consequence: match finding.check.consequence() {
                Consequence::Information => "information",
                Consequence::Unavailability => "unavailability",
                Consequence::LostJobRecords => "lost_job_records",
                Consequence::TokensOutOfOrder => "tokens_out_of_order",
                Consequence::TwoHolders => "two_holders",
            },
            server: finding.server.clone(),
            remedy: finding.remedy.clone(),
            acknowledged,
            finding,
        }
    }
}

/// The results of all checks. `lockkit compare` also uses the data behind the findings.
#[derive(Default)]
pub(super) struct Examination {
    pub(super) findings: Vec<Finding>,
    /// The servers in the URL, followed by the other members of their cluster.
    pub(super) members: Vec<Member>,
    /// The servers that described themselves.
    pub(super) servers: Vec<crate::backend::Server>,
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
    store: String,
    severity: Severity,
    findings: Vec<Entry>,
    capabilities: CapabilityReport,
    verdict: Verdict,
    /// The exit code of the check that has failed, if any.
    #[serde(skip)]
    failure: Option<u8>,
}

impl Diagnosis {
    fn exit_code(&self, allows_acknowledged: bool) -> u8 {
        let passes = |entry: &Entry| {
            entry.severity == Severity::Ok || (allows_acknowledged && entry.acknowledged)
        };
        self.failure.unwrap_or(if self.findings.iter().all(passes) { 0 } else { WARNINGS })
    }
}

pub(crate) async fn doctor(args: DoctorArgs) -> Result<Exit, Exit> {
    let variables = Variables::read(args.store.env_file.as_deref())?;
    if args.checks_whole_file() {
        return whole_file::check(&args, &variables).await;
    }

    let selection = match &args.service {
        Some(url) => SelectedStore::from_url(url, &args.store.requirements, &variables)?,
        None => SelectedStore::resolve_with(&args.store, &variables)?,
    };
    let target = Target::open(selection)?;
    let diagnosis = diagnose(target, &mut Signals::register()?).await?;
    if args.json {
        print_json(&diagnosis)
    } else {
        print(text::report(&diagnosis, Width::of_stdout()))
    }?;
    Ok(Exit::silent(diagnosis.exit_code(args.allow_acknowledged)))
}

/// A store, and the two clients that check it.
struct Target {
    store: String,
    tested: SelectedStore,
    clients: [LockClient; 2],
}

impl Target {
    fn open(selection: SelectedStore) -> Result<Self, Exit> {
        let tested = selection.clone().for_test_keys();
        let clients = [tested.open()?, tested.open()?];
        Ok(Self { store: location::describe(selection.url()), tested, clients })
    }
}

/// Fails only if a signal interrupts the checks.
async fn diagnose(target: Target, signals: &mut Signals) -> Result<Diagnosis, Exit> {
    let Target { store, tested, clients } = target;
    let mut examination = Examination::default();
    let result = tokio::select! {
        signal = signals.next() => Err(Exit::signal(signal, "running checks")),
        result = run_all(tested.url(), &clients, &mut examination) => Ok(result),
    };
    // Clean up after a signal too, or a leftover lock would block the next `lockkit doctor`.
    store::close_all(clients.iter()).await;
    let core = clients[0].core();
    let result = result?;
    let verdict = match &result {
        Err((check, error)) if checks::lacks_access(check, error) => {
            // The error is also a finding, so the text does not repeat it.
            let headline = Some(format!("the store cannot be used ({})", error.reason()));
            Verdict { headline, ..Verdict::plain(Rating::Unknown, error.to_string()) }
        }
        Err((check, _)) => Verdict::new(core.capabilities(), &examination.findings, Some(check)),
        Ok(()) => Verdict::new(core.capabilities(), &examination.findings, None),
    };

    let entry = |finding: Finding| {
        let acknowledged = core.is_acknowledged(finding.check);
        Entry::new(finding, acknowledged)
    };
    let mut findings: Vec<_> = examination.findings.into_iter().map(entry).collect();
    let failure = match result {
        Ok(()) => None,
        Err((check, error)) => {
            let failure =
                Finding::new(Check::Health, Status::Failed, error.to_string()).topic(check);
            findings.push(Entry { severity: Severity::Error, ..Entry::new(failure, false) });
            Some(Exit::from(error).code)
        }
    };
    let severity = findings.iter().map(|finding| finding.severity).max().unwrap_or(Severity::Ok);
    let capabilities = core.capabilities();
    let backend = capabilities.name;
    let capabilities = capabilities.into();
    Ok(Diagnosis { backend, store, severity, findings, capabilities, verdict, failure })
}
