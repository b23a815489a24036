//! The state of one backend during a run of the suite.

use std::collections::BTreeMap;
use std::sync::{PoisonError, RwLock};

use libtest_mimic::Failed;
use lockkit_core::Capabilities;
use lockkit_core::support::Mutex;

use crate::cases::case::Case;
use crate::fixture::namespace;
use crate::fixture::subject::{Midway, Subject};
use crate::runner::claim_survival;
use crate::runner::runs_table;
use crate::runner::scheduler::{BackendLimit, Reservation};
use crate::runner::{full_name, read_capabilities};
use crate::servers::{self, Fault, Started};
use crate::util::runtime;

/// One backend's servers and results.
pub(crate) struct BackendRun {
    pub(crate) subject: &'static dyn Subject,
    /// `None` if the servers are external, or the backend needs none.
    pub(crate) started: Option<Started>,
    /// `None` when cases are only listed.
    capabilities: Option<Capabilities>,
    /// The URL, with its `{space}` or `{dir}` placeholder.
    url_template: String,
    /// For each case, `runs` or the reason why it does not apply.
    outcomes: Mutex<BTreeMap<String, String>>,
    /// The cases that were repeated, each with the verdict of its first run.
    repeats: Mutex<Vec<String>>,
    /// Cases hold this for reading, and the mid-run fault for writing.
    fault_gate: RwLock<()>,
    limit: BackendLimit,
}

impl BackendRun {
    /// Creates a run without servers, for listing cases.
    pub(crate) fn unstarted(subject: &'static dyn Subject) -> Self {
        let (url_template, outcomes, repeats, fault_gate, limit) = Default::default();
        Self {
            subject,
            started: None,
            capabilities: None,
            url_template,
            outcomes,
            repeats,
            fault_gate,
            limit,
        }
    }

    /// Starts the servers, unless they are external, and connects to read the capabilities.
    pub(crate) fn start(subject: &'static dyn Subject) -> servers::Result<Self> {
        let external = namespace::external_url(subject);
        let started = if external.is_some() { None } else { subject.start()? };
        let started_url = started.as_ref().map(|started| started.url().to_owned());
        let url_template = external.or(started_url).unwrap_or_else(|| subject.url().to_owned());
        let capabilities = runtime().block_on(read_capabilities(subject, &url_template));
        let capabilities = capabilities.map_err(|error| Fault::new(error.to_string()))?;
        Ok(Self {
            started,
            capabilities: Some(capabilities),
            url_template,
            ..Self::unstarted(subject)
        })
    }

    /// Records whether `case` applies to this backend. Returns the reason if it does not.
    pub(crate) fn record(&self, case: &Case) -> Option<String> {
        let unmet = self
            .capabilities
            .as_ref()
            .and_then(|capabilities| case.unmet(self.subject, capabilities, &self.url_template));
        let outcome = unmet.clone().unwrap_or_else(|| runs_table::RUNS.to_owned());
        let mut outcomes = self.outcomes.lock();
        outcomes.insert(case.name().to_owned(), outcome);
        unmet
    }

    /// Records that `case` is repeated. `output` is that of its first run.
    pub(crate) fn record_repeat(&self, case: &Case, output: &str) {
        let failure = output.lines().last().unwrap_or_default();
        let line = format!("{}: {failure}", full_name(self.subject, case));
        self.repeats.lock().push(line);
    }

    pub(crate) fn take_repeats(&self) -> Vec<String> {
        std::mem::take(&mut self.repeats.lock())
    }

    /// Blocks until `case` may start. The mid-run fault waits until the result is dropped.
    pub(crate) fn reserve(&self, case: &Case) -> impl Sized {
        let permit = self.limit.wait(self.subject.at_a_time(), case.is_heavy());
        let no_fault = self.fault_gate.read().unwrap_or_else(PoisonError::into_inner);
        (permit, no_fault, Reservation::wait(case.is_heavy()))
    }

    /// Injects the mid-run fault while no case uses the servers. Returns `false`, and does nothing,
    /// if the suite did not start them.
    pub(crate) fn inject(&self, midway: Midway) -> Result<bool, Failed> {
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

    /// Compares the recorded outcomes with `RUNS.md`.
    pub(crate) fn check(&self, unfiltered: bool) -> Result<(), String> {
        let outcomes = self.outcomes.lock();
        runs_table::check(self.subject, &outcomes, unfiltered)
    }
}
