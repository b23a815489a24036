//! Selects which cases run on which backend configuration by default.

use crate::cases::case::{Case, Scope};
use crate::fixture::subject::Subject;

/// The part of the suite that runs by default. Each field lists subjects (backends under test) by
/// [name](Subject::name).
///
/// Cases tagged `safety` (exclusion, ownership, expiry and fencing token order) run on every
/// subject. Cases that the plan leaves out are reported as ignored, and run with
/// `--include-ignored` or `--exact`.
#[derive(Debug, Clone, Copy)]
pub struct Plan<'a> {
    /// Subjects that run every case.
    pub all_cases: &'a [&'a str],
    /// Subjects that run every case whose result can depend on the store.
    pub store_cases: &'a [&'a str],
    /// Subjects that get a short chaos run.
    pub chaos: &'a [&'a str],
}

impl<'a> Plan<'a> {
    /// Returns the plan that runs everything on the subjects with these names.
    pub(crate) fn everything(names: &'a [&'a str]) -> Self {
        Self { all_cases: names, store_cases: names, chaos: names }
    }

    pub(crate) fn includes(&self, subject: &dyn Subject, case: &Case) -> bool {
        let name = subject.name();
        match case.scope() {
            Scope::Safety | Scope::Progress => true,
            Scope::Store => self.store_cases.contains(&name) || self.all_cases.contains(&name),
            Scope::Engine | Scope::Long => self.all_cases.contains(&name),
        }
    }
}
