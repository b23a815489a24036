//! Decides which tests belong to one run, before any server starts.

use libtest_mimic::{Arguments, Trial};

use crate::cases::case::Case;
use crate::fixture::subject::{MidRunFault, Subject};
use crate::runner::plan::Plan;
use crate::runner::{full_name, mid_run_name};

pub(crate) type Filter<'a> = &'a dyn Fn(&dyn Subject, &Case) -> bool;

/// A run has the tests that the command line and the filter both accept. Those that the plan leaves
/// out are reported as ignored.
pub(crate) struct Selection<'a> {
    pub(crate) args: &'a Arguments,
    pub(crate) plan: Plan<'a>,
    pub(crate) filter: Filter<'a>,
    /// All registered cases.
    pub(crate) cases: Vec<Case>,
}

impl Selection<'_> {
    fn accepts_name(&self, name: String) -> bool {
        !self.args.is_filtered_out(&Trial::test(name, || Ok(())))
    }

    /// Whether the command line accepts the case.
    pub(crate) fn names_case(&self, subject: &dyn Subject, case: &Case) -> bool {
        self.accepts_name(full_name(subject, case))
    }

    pub(crate) fn has_case(&self, subject: &dyn Subject, case: &Case) -> bool {
        self.names_case(subject, case) && (self.filter)(subject, case)
    }

    /// The fault belongs to each run whose filter accepts some of the backend's cases.
    pub(crate) fn mid_run_fault(&self, subject: &dyn Subject) -> Option<MidRunFault> {
        let midway = subject.midway()?;
        let has_cases = self.cases.iter().any(|case| (self.filter)(subject, case));
        (has_cases && self.accepts_name(mid_run_name(subject, midway))).then_some(midway)
    }

    pub(crate) fn has_tests(&self, subject: &dyn Subject) -> bool {
        self.cases.iter().any(|case| self.has_case(subject, case))
            || self.mid_run_fault(subject).is_some()
    }

    /// Listing tests, or reporting them as ignored, needs no servers.
    pub(crate) fn needs_servers(&self, subject: &dyn Subject) -> bool {
        let runs = |case| self.has_case(subject, case) && self.plan.includes(subject, case);
        !self.args.list && (self.cases.iter().any(runs) || self.mid_run_fault(subject).is_some())
    }
}
