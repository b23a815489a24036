//! Detects regressions against a baseline report, the JSON output of an earlier run.
//!
//! Only the speed of `uncontended` and `contended` is checked. The other results depend mostly on
//! the hold time, poll intervals and TTLs.

use std::fmt;
use std::path::Path;

use lockkit_core::support::{redact, redact_path};

use super::args::WorkloadKind;
use super::candidate::Candidate;
use super::report::{Cost, Cycles, FORMAT, Report, Service};
use crate::cli::output::exit::Exit;
use crate::config::text_file;

/// The baseline cost and current cost of one workload on one store.
pub(super) struct Comparison {
    pub(super) service: String,
    pub(super) workload: &'static str,
    pub(super) before: Cost,
    pub(super) now: Cost,
    /// The baseline's rate divided by the current one. Unlike the cost, it shows a slower store.
    pub(super) slowdown: f64,
    /// Whether the backend is the same. A cost is a ratio to the raw commands of one store, so it is not
    /// comparable with that of another.
    pub(super) has_same_backend: bool,
}

/// A slowdown that is always reported. A busy machine or another one can explain a smaller one.
pub(super) const NOTABLE_SLOWDOWN: f64 = 3.0;

const MAX_REPORT_MIB: u64 = 64;

/// Reads the JSON of an earlier run.
pub(super) fn read(path: &Path) -> Result<Report, Exit> {
    let text =
        text_file::read(path, MAX_REPORT_MIB).map_err(|error| Exit::file("read", path, &error))?;
    let invalid = |reason: String| {
        let path = redact_path(path);
        Exit::usage(format!("{path} is not a report from `lockkit compare --json`: {reason}"))
    };
    let report: Report =
        serde_json::from_str(&text).map_err(|e| invalid(redact(&e.to_string()).into_owned()))?;
    if report.format == FORMAT {
        return Ok(report);
    }
    Err(invalid(format!("found format {}, expected {FORMAT}", report.format)))
}

/// Rejects a baseline with a different number of tasks, whose costs are not comparable.
pub(super) fn check_tasks(baseline: &Report, tasks: u16) -> Result<(), Exit> {
    if baseline.tasks == tasks {
        return Ok(());
    }
    let expected = baseline.tasks;
    Err(Exit::usage(format!("the baseline used {expected} tasks; pass `--tasks {expected}`")))
}

/// Renames stores of the baseline whose default name has changed with a URL parameter, and returns
/// their old and new names. Those without a match are paired in order if they have the same backend.
pub(super) fn match_services(
    baseline: &mut Report,
    candidates: &[Candidate],
) -> Vec<(String, String)> {
    let mut renamed = Vec::new();
    // A new parameter on the first of two equal stores also passes its name on to the second.
    let is_same_list = candidates.len() == baseline.services.len()
        && candidates.iter().any(|candidate| baseline.service(&candidate.name).is_none())
        && candidates.iter().zip(&baseline.services).all(|(candidate, before)| {
            candidate.capabilities().name == before.capabilities.backend
                && (!candidate.is_named || candidate.name == before.name)
        });
    if is_same_list {
        let pairs = candidates.iter().zip(&mut baseline.services);
        for (candidate, before) in pairs.filter(|(candidate, before)| candidate.name != before.name)
        {
            renamed.push(rename(before, candidate));
        }
    }
    for candidate in candidates.iter().filter(|candidate| !candidate.is_named) {
        if baseline.service(&candidate.name).is_some() {
            continue;
        }
        let unmatched = baseline.services.iter_mut().find(|before| {
            before.capabilities.backend == candidate.capabilities().name
                && candidates.iter().all(|other| other.name != before.name)
        });
        renamed.extend(unmatched.map(|before| rename(before, candidate)));
    }
    renamed
}

fn rename(before: &mut Service, candidate: &Candidate) -> (String, String) {
    (std::mem::replace(&mut before.name, candidate.name.clone()), candidate.name.clone())
}

/// Fails before measuring if there would be nothing to compare: no selected workload reports a
/// cost, or none of the stores is in the baseline.
pub(super) fn check_overlap<'a>(
    baseline: &Report,
    mut names: impl Iterator<Item = &'a str>,
    workloads: &[WorkloadKind],
) -> Result<(), Exit> {
    if !workloads
        .iter()
        .any(|kind| matches!(kind, WorkloadKind::Uncontended | WorkloadKind::Contended))
    {
        let text = "--baseline requires the `uncontended` or `contended` workload";
        return Err(Exit::usage(text));
    }
    if names.any(|name| baseline.services.iter().any(|service| service.name == name)) {
        return Ok(());
    }
    Err(no_overlap(baseline))
}

fn no_overlap(baseline: &Report) -> Exit {
    let names: Vec<_> = baseline.services.iter().map(|s| s.name.as_str()).collect();
    Exit::usage(format!(
        "no store and workload of this run is in the baseline, which contains {}; use \
         `NAME=URL` to match a name",
        names.join(", ")
    ))
}

/// Compares every workload that is in both reports.
pub(super) fn compare_reports(baseline: &Report, now: &Report) -> Result<Vec<Comparison>, Exit> {
    let pairs = now.services.iter().filter_map(|now| Some((baseline.service(&now.name)?, now)));
    let comparisons: Vec<_> =
        pairs.flat_map(|(before, now)| compare_service(before, now)).collect();
    if comparisons.is_empty() {
        return Err(no_overlap(baseline));
    }
    Ok(comparisons)
}

/// Returns the names of the stores of `report` that `other` lacks.
pub(super) fn only_in<'a>(report: &'a Report, other: &Report) -> Vec<&'a str> {
    let names = report.services.iter().map(|service| service.name.as_str());
    names.filter(|name| other.service(name).is_none()).collect()
}

fn compare_service(before: &Service, now: &Service) -> Vec<Comparison> {
    let comparison = |workload, select: fn(&Service) -> &Option<Cycles>| {
        let old = select(before).as_ref()?;
        let new = select(now).as_ref()?;
        let slowdown = old.per_second / new.per_second;
        Some(Comparison {
            service: now.name.clone(),
            workload,
            before: old.cost,
            now: new.cost,
            slowdown,
            has_same_backend: before.capabilities.backend == now.capabilities.backend,
        })
    };
    let uncontended = comparison("uncontended", |service| &service.workloads.uncontended);
    let contended = comparison("contended", |service| &service.workloads.contended);
    uncontended.into_iter().chain(contended).collect()
}

/// Keeps the better of two runs for each workload, because background load can slow down one run.
pub(super) fn keep_best(comparisons: &mut [Comparison], rerun: &[Comparison]) {
    for comparison in comparisons {
        let same = |other: &&Comparison| {
            other.service == comparison.service && other.workload == comparison.workload
        };
        let Some(other) = rerun.iter().find(same) else { continue };
        if other.minimum_change() < comparison.minimum_change() {
            comparison.now = other.now;
        }
        comparison.slowdown = comparison.slowdown.min(other.slowdown);
    }
}

impl Comparison {
    /// The relative increase in cost, or on another backend in the time per cycle: 0.25 means 25% more than
    /// the baseline.
    pub(super) fn change(&self) -> f64 {
        let factor =
            if self.has_same_backend { self.now.ratio / self.before.ratio } else { self.slowdown };
        factor - 1.0
    }

    /// The relative uncertainty of the change: the noise of both runs, plus an allowance for
    /// increased CPU contention.
    pub(super) fn noise(&self) -> f64 {
        let relative = |cost: Cost| cost.noise / cost.ratio;
        (1.0 + relative(self.before).hypot(relative(self.now))) * self.contention_factor() - 1.0
    }

    /// The factor by which increased CPU contention may have inflated the cost. A contended lock
    /// wakes more threads than the store's raw lock commands do, and each thread waits for a CPU.
    fn contention_factor(&self) -> f64 {
        match (self.workload, self.before.stretch, self.now.stretch) {
            // Cap the allowance, because a regression may itself cause more wake-ups.
            ("contended", Some(before), Some(now)) => (now / before).clamp(1.0, 2.0),
            _ => 1.0,
        }
    }

    /// The smallest change that is consistent with the noise.
    fn minimum_change(&self) -> f64 {
        (1.0 + self.change()) / (1.0 + self.noise()) - 1.0
    }

    /// Describes the slowdown if it exceeds `factor`.
    pub(super) fn slower_than(&self, factor: f64) -> Option<String> {
        let Self { service, workload, slowdown, .. } = self;
        (*slowdown > factor).then(|| format!("{service} {workload} is {slowdown:.1} times slower"))
    }

    /// Whether the cost increased by more than `limit`, after allowing for noise.
    pub(super) fn exceeds(&self, limit: f64) -> bool {
        self.minimum_change() > limit
    }

    /// Describes the change in the rate, if the store has moved to another backend.
    pub(super) fn describe_move(&self) -> Option<String> {
        let Self { service, workload, slowdown, has_same_backend, .. } = self;
        let factor = slowdown.recip();
        (!has_same_backend).then(|| format!("{service} {workload} has {factor:.2} times the rate"))
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let change = self.change() * 100.0;
        let noise = self.noise() * 100.0;
        write!(f, "{} {} by {change:.0} % (± {noise:.0} %)", self.service, self.workload)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each argument is a cost ratio and its noise.
    fn comparison(before: (f64, f64), now: (f64, f64)) -> Comparison {
        let cost = |(ratio, noise)| Cost { ratio, noise, stretch: None };
        let service = "redis".to_owned();
        Comparison {
            service,
            workload: "contended",
            before: cost(before),
            now: cost(now),
            slowdown: 1.0,
            has_same_backend: true,
        }
    }

    #[test]
    fn a_change_within_the_noise_is_not_a_regression() {
        assert!(!comparison((2.0, 0.1), (2.0, 0.1)).exceeds(0.0));
        assert!(!comparison((2.0, 0.1), (2.5, 0.1)).exceeds(0.25));
        assert!(!comparison((2.0, 1.0), (4.0, 2.0)).exceeds(0.25));
        assert!(comparison((2.0, 0.1), (4.0, 0.2)).exceeds(0.25));
        assert!(!comparison((4.0, 0.1), (2.0, 0.1)).exceeds(0.0));
    }

    #[test]
    fn another_backend_is_compared_only_by_its_rate() {
        let mut comparison = comparison((2.0, 0.1), (8.0, 0.1));
        comparison.has_same_backend = false;
        assert!(!comparison.exceeds(0.25));
        comparison.slowdown = 4.0;
        assert_eq!(comparison.describe_move().unwrap(), "redis contended has 0.25 times the rate");
        assert!(comparison.exceeds(0.25));
    }

    #[test]
    fn cpu_contention_is_not_a_regression() {
        let mut comparison = comparison((2.0, 0.1), (4.0, 0.2));
        comparison.before.stretch = Some(2.0);
        comparison.now.stretch = Some(1.5);
        assert!(comparison.exceeds(0.25));
        comparison.now.stretch = Some(3.5);
        assert!(!comparison.exceeds(0.25));
    }

    #[test]
    fn one_fast_rerun_clears_a_regression() {
        let mut comparisons = [comparison((2.0, 0.1), (4.0, 0.2))];
        keep_best(&mut comparisons, &[comparison((2.0, 0.1), (4.4, 0.2))]);
        assert!(comparisons[0].exceeds(0.25));
        keep_best(&mut comparisons, &[comparison((2.0, 0.1), (2.1, 0.1))]);
        assert!(!comparisons[0].exceeds(0.25));
    }
}
