//! The tables that show the safety and the speed of all stores side by side.

use std::collections::BTreeMap;

use super::faults::stale_writes;
use super::{Note, counted, or_dash, owned, workloads};
use crate::cli::commands::compare::fault_report::{Effect, Observed, Outcome};
use crate::cli::commands::compare::render::{Section, Text, Tone, format_micros, format_millis};
use crate::cli::commands::compare::report::{Report, Service};
use crate::cli::commands::doctor::Rating;

/// A column's name and explanation, and its cell for a store if that was measured.
type Column = (Note, fn(&Service) -> Option<Text>);

const STORE: Note =
    ("store", "the backend declares that it favours availability (AP) or mutual exclusion (CP)");

const SAFETY: [Column; 4] = [
    (
        (
            "two holders",
            "how long two processes held the lock at once, and under which fault; \"declared\" \
             means that the backend does not guarantee mutual exclusion under that fault",
        ),
        |service| Some(two_holders(service)),
    ),
    (
        (
            "stale writes",
            "writes by a former holder after its successor's first write; \"rejected\" means that \
             a resource that checks fencing tokens would have refused them",
        ),
        all_stale_writes,
    ),
    (
        (
            "faults",
            "a fault that was not tested, had no visible effect, or is inconclusive because its \
             outage outlasted the TTL, does not show that the store is safe",
        ),
        |service| Some(coverage(service)),
    ),
    (
        (
            "longest gap",
            "the longest time without a new grant; \"no recovery\" means that grants did not resume",
        ),
        longest_gap,
    ),
];

const SPEED: [Column; 6] = [
    (
        ("uncontended", "acquire-and-release cycles per second, with a key for each task"),
        |service| Some(rate(service.workloads.uncontended.as_ref()?.per_second)),
    ),
    (("contended", "cycles per second, with one key for all tasks"), |service| {
        Some(rate(service.workloads.contended.as_ref()?.per_second))
    }),
    (("hot key", "the same, if each task holds the key for a while"), |service| {
        Some(rate(service.workloads.hot_key.as_ref()?.per_second))
    }),
    (
        ("flash sale", "grants per second, while more requests arrive than the key can serve"),
        |service| Some(rate(service.workloads.flash_sale.as_ref()?.per_second)),
    ),
    (("hand-over", "the median time from a release to the next grant"), |service| {
        Some(format_micros(service.workloads.handover.as_ref()?.time_us.p50).into())
    }),
    (("crash recovery", "the median time from killing a holder to the next grant"), |service| {
        let crashes = service.workloads.crash.as_ref()?;
        Some(format_millis(workloads::median_recovery(crashes)?).into())
    }),
];

pub(super) fn safety(report: &Report, baseline_verdicts: Vec<Text>) -> Section {
    let mut paragraphs = vec![verdict(report)];
    paragraphs.extend(baseline_verdicts);
    paragraphs.extend(failover_risks(report));
    paragraphs.extend(report.services.iter().flat_map(untested_faults));
    paragraphs.extend(report.services.iter().flat_map(doubtful_faults));
    Section { paragraphs, prose: true, ..section("Summary", &SAFETY, report) }
}

pub(super) fn speed(report: &Report) -> Section {
    section("Speed", &SPEED, report)
}

/// Builds a table of the `columns` that were measured.
fn section(title: &str, columns: &[Column], report: &Report) -> Section {
    let is_measured = |(_, cell): &&Column| report.services.iter().any(|s| cell(s).is_some());
    let columns: Vec<_> = columns.iter().filter(is_measured).collect();
    let row = |service: &Service| {
        let name = format!("{} ({})", service.name, service.capabilities.consistency);
        let cells = columns.iter().map(|(_, cell)| cell(service).unwrap_or_else(|| or_dash(None)));
        [name.into()].into_iter().chain(cells).collect()
    };
    let notes: Vec<_> = [STORE].into_iter().chain(columns.iter().map(|(note, _)| *note)).collect();
    Section {
        title: title.to_owned(),
        columns: notes.iter().map(|(name, _)| *name).collect(),
        rows: report.services.iter().map(row).collect(),
        notes: owned(&notes),
        is_headline: true,
        ..Section::default()
    }
}

/// Returns a sentence for each reason why faults were not tested.
fn untested_faults(service: &Service) -> Vec<Text> {
    let mut faults_by_reason = BTreeMap::<&str, Vec<&str>>::new();
    for trial in service.injected_faults.iter().filter(|trial| !trial.not_applicable) {
        if let Outcome::NotTested { reason } = &trial.outcome {
            faults_by_reason.entry(reason).or_default().push(&trial.fault);
        }
    }
    let sentence = |(reason, faults): (&str, Vec<&str>)| {
        Text::caution(format!("Not tested on {}: {} ({reason}).", service.name, faults.join(", ")))
    };
    faults_by_reason.into_iter().map(sentence).collect()
}

/// Returns a sentence for each tested fault that may not have happened.
fn doubtful_faults(service: &Service) -> impl Iterator<Item = Text> {
    service.tested_faults().filter_map(|(fault, observed)| {
        let caveat = observed.caveat.as_ref()?;
        Some(Text::caution(format!(
            "On {}, {fault} may not have happened: {caveat}.",
            service.name
        )))
    })
}

fn names(report: &Report, select: impl Fn(&Service) -> bool) -> String {
    let selected = report.services.iter().filter(|service| select(service));
    selected.map(|service| service.name.as_str()).collect::<Vec<_>>().join(", ")
}

/// A failover causes an overlap only at some moments, so a clean run must not look like a guarantee.
/// The verdict "correctness" has already checked the replication.
fn failover_risks(report: &Report) -> impl Iterator<Item = Text> {
    let risks = [("unsafe", ""), ("safe if synchronous", " unless replication is synchronous")];
    risks.into_iter().filter_map(|(failover, exception)| {
        let names = names(report, |service| {
            let rating = service.verdict.as_ref().map(|verdict| verdict.rating);
            service.capabilities.failover.as_deref() == Some(failover)
                && rating != Some(Rating::Correctness)
        });
        (!names.is_empty()).then(|| {
            Text::caution(format!(
                "A failover can admit two holders on {names}{exception}. A clean run does not rule \
                 that out."
            ))
        })
    })
}

fn verdict(report: &Report) -> Text {
    let names = |select: fn(&Service) -> bool| names(report, select);
    if !report.is_safe() {
        return Text::alert(format!("SAFETY VIOLATION on {}.", names(|s| !s.is_safe())));
    }
    if !report.services.iter().any(has_faults) {
        return Text::from(
            "No safety violation was observed, but no faults were injected. To measure a pause, \
             partition or failover, use `--faults` and `--fault`.",
        );
    }
    match &*names(|s| s.tested_faults().any(|(_, observed)| observed.two_holders_ms > 0)) {
        "" if names(|s| s.tested_faults().next().is_some()).is_empty() => {
            Text::caution("No safety violation was observed, but no fault could be tested.")
        }
        "" if names(|s| count(s, Effect::Observed) > 0).is_empty() => {
            Text::caution("No safety violation was observed, but no fault was conclusive.")
        }
        "" => "No safety violation was observed in the faults that were tested.".into(),
        names => Text::caution(format!(
            "Two holders were observed on {names}. The backends declare that risk, so it is not a \
             safety violation."
        )),
    }
}

fn has_faults(service: &Service) -> bool {
    !service.injected_faults.is_empty()
}

fn count(service: &Service, effect: Effect) -> usize {
    service.injected_faults.iter().filter(|trial| trial.effect() == Some(effect)).count()
}

fn two_holders(service: &Service) -> Text {
    let mut findings = Vec::new();
    let violations = service.violations();
    if violations.two_holders > 0 {
        findings.push("VIOLATION without faults".to_owned());
    } else if violations.any() {
        findings.push("VIOLATION: tokens out of order without faults".to_owned());
    }
    for (fault, observed) in service.tested_faults() {
        let time = format_millis(observed.two_holders_ms);
        findings.extend(match (observed.two_holders_ms, observed.violation) {
            (0, false) => None,
            (0, true) => Some(format!("VIOLATION: tokens out of order in {fault}")),
            (_, false) => Some(format!("{time} in {fault} (declared)")),
            (_, true) => Some(format!("VIOLATION: {time} in {fault}")),
        });
    }
    if !findings.is_empty() {
        let tone = if service.is_safe() { Tone::Caution } else { Tone::Alert };
        return Text { content: findings.join("; "), tone };
    }
    match (count(service, Effect::Observed), service.contended_grants()) {
        (0, grants @ 1..) if !has_faults(service) => format!("none in {grants} grants").into(),
        (0, _) if service.tested_faults().next().is_some() => "not shown".into(),
        (0, _) => "not tested".into(),
        (tested, _) => format!("none in {}", counted(tested, "fault")).into(),
    }
}

fn all_stale_writes(service: &Service) -> Option<Text> {
    service.tested_faults().next()?;
    let mut total = Observed::default();
    let mut accepted_in = Vec::new();
    for (fault, observed) in service.tested_faults() {
        total.stale_writes += observed.stale_writes;
        total.stale_writes_rejected += observed.stale_writes_rejected;
        accepted_in
            .extend((observed.stale_writes > observed.stale_writes_rejected).then_some(fault));
    }
    let mut text = stale_writes(service, &total);
    if !accepted_in.is_empty() && service.capabilities.has_fencing_tokens() {
        text.content += &format!(" in {}", accepted_in.join(", "));
    }
    let disordered = service
        .tested_faults()
        .filter(|(_, observed)| observed.fences_out_of_order > 0 && !observed.violation);
    let disordered: Vec<_> = disordered.map(|(fault, _)| fault).collect();
    if !disordered.is_empty() && accepted_in.is_empty() {
        let faults = disordered.join(", ");
        text = Text::caution(format!("{}, but tokens out of order in {faults}", text.content));
    }
    Some(text)
}

fn coverage(service: &Service) -> Text {
    let total = service.injected_faults.iter().filter(|trial| !trial.not_applicable).count();
    let shortfalls = [
        (total - service.tested_faults().count(), "not tested"),
        (count(service, Effect::Invisible), "had no visible effect"),
        (count(service, Effect::Inconclusive), "inconclusive"),
    ];
    let shortfalls = shortfalls.iter().filter(|(count, _)| *count > 0);
    let shortfalls: Vec<_> =
        shortfalls.map(|(count, what)| format!("{count} of {total} {what}")).collect();
    if total == 0 {
        "no faults injected".into()
    } else if shortfalls.is_empty() {
        format!("{total} tested").into()
    } else {
        Text::caution(shortfalls.join(", "))
    }
}

fn longest_gap(service: &Service) -> Option<Text> {
    let stuck = service.tested_faults().filter(|(_, observed)| observed.recovery_ms.is_none());
    let stuck: Vec<_> = stuck.map(|(fault, _)| fault).collect();
    if !stuck.is_empty() {
        return Some(Text::caution(format!("no recovery from {}", stuck.join(", "))));
    }
    let (fault, worst) = service.tested_faults().max_by_key(|(_, each)| each.longest_gap_ms)?;
    Some(format!("{} in {fault}", format_millis(worst.longest_gap_ms)).into())
}

fn rate(per_second: f64) -> Text {
    format!("{per_second:.0}/s").into()
}
