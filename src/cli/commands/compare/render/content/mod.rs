//! The tables and explanations that all report formats share.

mod baseline;
mod deployment;
mod faults;
mod summary;
mod verdict;
mod workloads;

use std::iter::once;

use super::{Section, Text};
use crate::cli::commands::compare::baseline::Comparison;
use crate::cli::commands::compare::report::{Report, Service};
use crate::cli::output::capabilities::{FEATURES, Field, GUARANTEES};

/// One or more column names, and their explanation.
type Note = (&'static str, &'static str);

/// Builds the report, omitting what did not run. `comparisons` and `less_safe` are the differences
/// from the baseline, `failures` are those of `--max-slowdown` and `--strict`, and `limit` is
/// `--max-regression`.
pub(in crate::cli::commands::compare) fn sections(
    report: &Report,
    comparisons: &[Comparison],
    less_safe: &[String],
    failures: &[String],
    limit: f64,
) -> Vec<Section> {
    let verdicts = baseline::verdicts(comparisons, less_safe, failures, limit);
    let opening = [
        verdict::section(report),
        Some(summary::safety(report, verdicts)),
        Some(summary::speed(report)),
        baseline::costs(comparisons, limit),
        Some(deployment::section(report)),
    ];
    let rest = [
        workloads::safety(report),
        Some(two_holder_conditions(report)),
        workloads::uncontended(report),
        workloads::contended(report),
        workloads::hot_key(report),
        workloads::flash_sale(report),
        workloads::handover(report),
        workloads::crash_recovery(report),
        capabilities("Capabilities: guarantees", &GUARANTEES, report),
        capabilities("Capabilities: features", &FEATURES, report),
    ];
    let sections = opening.into_iter().flatten().chain(faults::sections(report));
    sections.chain(rest.into_iter().flatten()).map(Section::escaped).collect()
}

fn two_holder_conditions(report: &Report) -> Section {
    let note = |service: &Service| (service.name.clone(), service.capabilities.two_holders.clone());
    Section {
        title: "When two holders are possible".to_owned(),
        notes: report.services.iter().map(note).collect(),
        ..Section::default()
    }
}

fn capabilities(title: &str, fields: &[Field], report: &Report) -> Option<Section> {
    let columns: Vec<_> = fields.iter().map(|field| field.name).collect();
    let notes: Vec<_> = fields.iter().map(|field| (field.name, field.description)).collect();
    table(title, &columns, &notes, report, |service| {
        Some(fields.iter().map(|field| (field.value)(&service.capabilities).into()).collect())
    })
}

/// Builds a table with one row per store. Returns `None` if no store has `cells`.
fn table(
    title: &str,
    columns: &[&'static str],
    notes: &[Note],
    report: &Report,
    cells: impl Fn(&Service) -> Option<Vec<Text>>,
) -> Option<Section> {
    let row =
        |service: &Service| Some(once(Text::from(&service.name)).chain(cells(service)?).collect());
    let rows: Vec<_> = report.services.iter().filter_map(row).collect();
    (!rows.is_empty()).then(|| Section {
        title: title.to_owned(),
        columns: [&["store"], columns].concat(),
        rows,
        notes: owned(notes),
        ..Section::default()
    })
}

fn owned(notes: &[Note]) -> Vec<(String, String)> {
    notes.iter().map(|&(term, explanation)| (term.to_owned(), explanation.to_owned())).collect()
}

fn or_dash(value: Option<String>) -> Text {
    value.as_deref().unwrap_or("-").into()
}

/// Formats `count` with a noun whose plural ends in `s`.
fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
