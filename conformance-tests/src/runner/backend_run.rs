//! The state of one backend during a run of the suite.

use std::collections::BTreeMap;
use std::sync::{PoisonError, RwLock};

use libtest_mimic::Failed;
use lockkit_core::Capabilities;
use lockkit_core::support::Mutex;

use crate::cases::case::Case;
use crate::fixture::namespace;
use crate::fixture::subject::{MidRunFault, Subject};
use crate::runner::claim_survival;
use crate::runner::runs_table;
use crate::runner::scheduler::{BackendLimit, Reservation};
use crate::runner::selection::Selection;
use crate::runner::{describe, full_name};
use crate::servers::{self, ServerError, Started};
use crate::util::runtime;

/// One backend's servers and results.
pub(crate) struct BackendRun {
    pub(crate) subject: &'static dyn Subject,
    /// `None` if the servers are external, or the backend needs none.
    pub(crate) started: Option<Started>,
    /// `None` if no case runs.
    capabilities: Option<Capabilities>,
    version: Option<String>,
    /// The URL, with its `{space}` or `{dir}` placeholder.
    url_template: String,
    results: Mutex<Results>,
    /// Cases hold this for reading, and the mid-run fault for writing.
    fault_gate: RwLock<()>,
    limit: BackendLimit,
}

#[derive(Default)]
struct Results {
    passed: usize,
    failed: usize,
    /// The cases that were repeated, each with the verdict of its first run.
    repeats: Vec<String>,
}

impl BackendRun {
    /// Creates a run without servers, for cases that are only listed or ignored.
    pub(crate) fn unstarted(subject: &'static dyn Subject) -> Self {
        Self {
            subject,
            started: None,
            capabilities: None,
            version: None,
            url_template: String::new(),
            results: Mutex::default(),
            fault_gate: RwLock::default(),
            limit: BackendLimit::default(),
        }
    }

    /// Starts the servers, unless they are external, and connects to read the capabilities.
    pub(crate) fn start(subject: &'static dyn Subject) -> servers::Result<Self> {
        let external = namespace::external_url(subject);
        let started = if external.is_some() { None } else { subject.start()? };
        let started_url = started.as_ref().map(|started| started.url().to_owned());
        let url_template = external.or(started_url).unwrap_or_else(|| subject.url().to_owned());
        let description = runtime().block_on(describe(subject, &url_template));
        let description = description.map_err(|error| ServerError::new(error.to_string()))?;
        Ok(Self {
            started,
            capabilities: Some(description.capabilities),
            version: description.version,
            url_template,
            ..Self::unstarted(subject)
        })
    }

    /// Returns why `case` does not apply to this backend, or `None` if it does.
    pub(crate) fn unmet(&self, case: &Case) -> Option<String> {
        case.unmet(self.subject, self.capabilities.as_ref()?, &self.url_template)
    }

    pub(crate) fn record_result(&self, passed: bool) {
        let mut results = self.results.lock();
        if passed {
            results.passed += 1;
        } else {
            results.failed += 1;
        }
    }

    /// Records that `case` is repeated. `output` is that of its first run.
    pub(crate) fn record_repeat(&self, case: &Case, output: &str) {
        let failure = output.lines().last().unwrap_or_default();
        let line = format!("{}: {failure}", full_name(self.subject, case));
        self.results.lock().repeats.push(line);
    }

    /// `scripts/test/summary.py` reads these lines.
    pub(crate) fn print_summary(&self) {
        let Results { passed, failed, repeats } = &*self.results.lock();
        for repeat in repeats {
            println!("repeated {repeat}");
        }
        if passed + failed > 0 {
            let version = self.version.as_ref().map(|version| format!(", version {version}"));
            let version = version.unwrap_or_default();
            println!("backend {}: {passed} passed, {failed} failed{version}", self.subject.name());
        }
    }

    /// Blocks until `case` may start. The mid-run fault waits until the result is dropped.
    pub(crate) fn reserve(&self, case: &Case) -> impl Sized {
        let permit = self.limit.wait(self.subject.concurrency(), case.is_heavy());
        let no_fault = self.fault_gate.read().unwrap_or_else(PoisonError::into_inner);
        (permit, no_fault, Reservation::wait(case.is_heavy()))
    }

    /// Injects the mid-run fault while no case uses the servers. Returns `false`, and does nothing,
    /// if the suite did not start them.
    pub(crate) fn inject(&self, midway: MidRunFault) -> Result<bool, Failed> {
        let Some(started) = &self.started else { return Ok(false) };
        let _exclusive = self.fault_gate.write().unwrap_or_else(PoisonError::into_inner);
        let _reservation = Reservation::wait(false);
        let act = || Ok((midway.act)(started)?);
        match &self.capabilities {
            Some(capabilities) if claim_survival::is_guaranteed(capabilities) => {
                runtime().block_on(claim_survival::check(self.subject, &self.url_template, act))?;
            }
            _ => act()?,
        }
        Ok(true)
    }

    /// Compares the cases that apply with `RUNS.md`. It includes those that the filter omits, so
    /// that dividing the suite between runs leaves none unchecked.
    pub(crate) fn check(&self, selection: &Selection<'_>) -> Result<(), String> {
        if self.capabilities.is_none() {
            return Ok(());
        }
        let mut outcomes = BTreeMap::new();
        for case in selection.cases.iter().filter(|case| selection.names_case(self.subject, case)) {
            let outcome = self.unmet(case).unwrap_or_else(|| runs_table::RUNS.to_owned());
            outcomes.insert(case.name().to_owned(), outcome);
        }
        runs_table::check(self.subject, &outcomes, outcomes.len() == selection.cases.len())
    }
}
