//! `lockkit compare`: benchmarks stores and reports the results.

pub(crate) mod args;
mod baseline;
mod candidate;
mod deployment;
mod fault_report;
pub(crate) mod faults;
mod less_safe;
pub(crate) mod measure;
mod render;
mod report;
mod scope;
mod verdict;

use std::path::Path;

use self::args::CompareArgs;
use self::baseline::Comparison;
use self::candidate::Candidate;
use self::faults::fault::Fault;
use self::report::Report;
use crate::cli::output::exit::{self, Exit};
use crate::cli::output::stderr;
use crate::cli::output::stdout::{json, print};
use crate::cli::output::table::{Table, Width};
use crate::cli::process::signals::Signals;
use crate::cli::store;

/// The number of additional runs that must confirm a regression.
const CONFIRMATION_RUNS: usize = 2;

const REPORT_HINT: &str = "For the full report, add `--markdown FILE` or `--html FILE`.";

pub(crate) async fn compare(args: CompareArgs) -> Result<Exit, Exit> {
    let faults = Fault::selected(&args)?;
    // Check the output paths first, so that a typo does not waste a whole run.
    let paths = [&args.json, &args.markdown, &args.html];
    paths.into_iter().flatten().try_for_each(|path| check_parent_directory(path))?;
    let mut baseline = args.baseline.as_deref().map(baseline::read).transpose()?;
    if let Some(baseline) = &baseline {
        baseline::check_tasks(baseline, args.tasks)?;
    }
    let mut signals = Signals::register()?;
    let candidates = tokio::select! {
        signal = signals.next() => return Err(Exit::signal(signal, "connecting")),
        candidates = candidate::connect_all(&args) => candidates?,
    };
    let mut renamed = Vec::new();
    if let Some(baseline) = &mut baseline {
        renamed = baseline::match_services(baseline, &candidates);
        baseline::check_overlap(
            baseline,
            candidates.iter().map(|c| c.name.as_str()),
            &args.workload,
        )?;
    }
    faults::announce(&args, &faults, &candidates);
    let mut inspections = Vec::new();
    // A signal drops the benchmark future, which starts the release of all its locks.
    let mut outcome = tokio::select! {
        signal = signals.next() => Err(Exit::signal(signal, "measuring")),
        outcome = async {
            inspections = deployment::inspect_all(&candidates).await;
            measure_and_compare(&args, &candidates, baseline.as_ref()).await
        } => outcome,
    };
    let interruption = match &mut outcome {
        Ok((report, _)) => faults::run(&args, &faults, &candidates, report, &mut signals).await,
        Err(_) => None,
    };
    store::close_all(candidates.iter().flat_map(|candidate| &candidate.clients)).await;
    let (mut report, comparisons) = outcome?;
    // This must follow the faults, because it removes the addresses from their results.
    for (inspection, service) in inspections.into_iter().zip(&mut report.services) {
        inspection.attach_to(service);
    }
    let baseline = baseline.as_ref();
    let less_safe = match baseline {
        Some(baseline) => less_safe::changes(baseline, &report, interruption.is_some()),
        None => Vec::new(),
    };
    let mut exit = exit_status(&report, &comparisons, &less_safe, args.max_regression);
    let mut failures = slowdowns(&args, &comparisons);
    if args.strict {
        failures.extend(scope::gaps(baseline, &report));
        failures.extend(report.services.iter().filter_map(|each| faults::gap(&faults, each)));
    }
    if exit.code == 0 && !failures.is_empty() {
        exit = Exit::new(exit::REGRESSION, failures.join("; "));
    }
    let mut sections =
        render::sections(&report, &comparisons, &less_safe, &failures, args.max_regression);
    let scope = baseline.map(|old| scope::describe(old, &report, &comparisons, &renamed));
    sections.extend(scope.map(render::closing));
    if let Some(interruption) = interruption {
        std::mem::replace(&mut exit, interruption).reason.iter().for_each(stderr::print);
    }
    match write_reports(&args, &report, &sections) {
        // A safety violation or regression takes precedence over an output error.
        Err(write_error) if exit.code != 0 => {
            write_error.reason.iter().for_each(stderr::print);
            Ok(exit)
        }
        written => written.map(|()| exit),
    }
}

async fn measure_and_compare(
    args: &CompareArgs,
    candidates: &[Candidate],
    baseline: Option<&Report>,
) -> Result<(Report, Vec<Comparison>), Exit> {
    let mut report = measure::run(args, candidates).await?;
    let Some(baseline) = baseline else { return Ok((report, Vec::new())) };
    let mut comparisons = baseline::compare_reports(baseline, &report)?;
    for name in baseline::only_in(&report, baseline) {
        stderr::print(format!(
            "the baseline has no `{name}`, so it is not checked for regressions"
        ));
    }
    for _ in 0..CONFIRMATION_RUNS {
        let is_costlier = comparisons.iter().any(|each| each.exceeds(args.max_regression));
        if !is_costlier && slowdowns(args, &comparisons).is_empty() {
            break;
        }
        stderr::print("slower than the baseline; measuring again to confirm");
        let rerun = measure::run(args, candidates).await?;
        baseline::keep_best(&mut comparisons, &baseline::compare_reports(baseline, &rerun)?);
        if !rerun.is_safe() {
            // Report a safety violation even if it occurred only in a confirmation run.
            report = rerun;
        }
    }
    Ok((report, comparisons))
}

fn write_reports(
    args: &CompareArgs,
    report: &Report,
    sections: &[render::Section],
) -> Result<(), Exit> {
    // Write the files first, because stdout may be closed. One failure does not skip the others.
    let saved = [
        save(args.json.as_deref(), || json(report)),
        save(args.markdown.as_deref(), || Ok(render::markdown::page(sections))),
        save(args.html.as_deref(), || Ok(render::html::page(report, sections))),
    ];
    let mut summary = render::text::summary(sections, Width::of_stdout());
    if args.markdown.is_none() && args.html.is_none() {
        summary =
            format!("{summary}\n\n{}", Table::paragraph(REPORT_HINT).render(Width::of_stdout()));
    }
    let printed = print(summary);
    saved.into_iter().chain([printed]).collect()
}

fn check_parent_directory(path: &Path) -> Result<(), Exit> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let found = std::fs::metadata(parent.unwrap_or(Path::new(".")));
    found.map(drop).map_err(|error| Exit::file("write", path, &error))
}

fn save(path: Option<&Path>, text: impl FnOnce() -> Result<String, Exit>) -> Result<(), Exit> {
    let Some(path) = path else { return Ok(()) };
    std::fs::write(path, text()? + "\n").map_err(|error| Exit::file("write", path, &error))
}

fn exit_status(
    report: &Report,
    comparisons: &[Comparison],
    less_safe: &[String],
    limit: f64,
) -> Exit {
    if !report.is_safe() {
        return Exit::new(exit::SAFETY_VIOLATION, "safety violation; see the summary");
    }
    if !less_safe.is_empty() {
        let changes = less_safe.join("; ");
        return Exit::new(exit::REGRESSION, format!("less safe than the baseline: {changes}"));
    }
    let slower: Vec<_> =
        comparisons.iter().filter(|v| v.exceeds(limit)).map(ToString::to_string).collect();
    if slower.is_empty() {
        return Exit::silent(0);
    }
    Exit::new(exit::REGRESSION, format!("slower than the baseline: {}", slower.join("; ")))
}

/// The slowdowns that exceed `--max-slowdown`.
fn slowdowns(args: &CompareArgs, comparisons: &[Comparison]) -> Vec<String> {
    comparisons.iter().filter_map(|each| each.slower_than(args.max_slowdown?)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_safety_violation_takes_precedence_over_a_regression() {
        let mut report: Report = serde_json::from_str(report::GOLDEN).unwrap();
        let comparisons = baseline::compare_reports(&report, &report).unwrap();
        assert_eq!(exit_status(&report, &comparisons, &[], 0.0).code, 0);
        assert_eq!(exit_status(&report, &comparisons, &[], -0.9).code, exit::REGRESSION);
        for service in &mut report.services {
            service.workloads.crash.as_mut().unwrap().faults.fences_out_of_order = 1;
        }
        assert_eq!(exit_status(&report, &comparisons, &[], -0.9).code, exit::SAFETY_VIOLATION);
    }

    #[test]
    fn format_1_round_trips() {
        let report: Report = serde_json::from_str(report::GOLDEN).unwrap();
        let old: serde_json::Value = serde_json::from_str(report::GOLDEN).unwrap();
        let new = serde_json::to_value(&report).unwrap();
        assert_eq!(old, new);
    }
}
