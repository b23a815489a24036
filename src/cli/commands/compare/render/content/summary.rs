//! The table of safety, availability and speed side by side.

use super::faults::stale_writes;
use super::{Note, counted, or_dash, owned, workloads};
use crate::cli::commands::compare::fault_report::{Effect, Observed};
use crate::cli::commands::compare::render::{Section, Text, Tone, format_micros, format_millis};
use crate::cli::commands::compare::report::{Cycles, Report, Service};
use crate::cli::commands::doctor::Rating;

/// A column's name and explanation, and its cell for a service if that was measured.
type Column = (Note, fn(&Service) -> Option<Text>);

const SERVICE: Note =
    ("service", "the backend declares that it favours availability (AP) or mutual exclusion (CP)");

const COLUMNS: [Column; 8] = [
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
             outage outlasted the TTL, does not show that the service is safe",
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
    (("crash recovery", "the median time from killing a holder to the next grant"), |service| {
        if has_faults(service) {
            return None;
        }
        let crashes = service.workloads.crash.as_ref()?;
        Some(format_millis(workloads::median_recovery(crashes)?).into())
    }),
    (
        ("uncontended", "acquire-and-release cycles per second, with a key for each task"),
        |service| service.workloads.uncontended.as_ref().map(rate),
    ),
    (("contended", "cycles per second, with one key for all tasks"), |service| {
        service.workloads.contended.as_ref().map(rate)
    }),
    (("hand-over", "the median time from a release to the next grant"), |service| {
        let workloads = &service.workloads;
        // With faults, the table has room for only two speed columns.
        if has_faults(service) && workloads.uncontended.is_some() && workloads.contended.is_some() {
            return None;
        }
        Some(format_micros(workloads.handover.as_ref()?.time_us.p50).into())
    }),
];

pub(super) fn section(report: &Report, baseline_verdicts: Vec<Text>) -> Section {
    let is_measured = |(_, cell): &&Column| report.services.iter().any(|s| cell(s).is_some());
    let columns: Vec<_> = COLUMNS.iter().filter(is_measured).collect();
    let row = |service: &Service| {
        let name = format!("{} ({})", service.name, service.capabilities.consistency);
        let cells = columns.iter().map(|(_, cell)| cell(service).unwrap_or_else(|| or_dash(None)));
        [name.into()].into_iter().chain(cells).collect()
    };
    let notes: Vec<_> =
        [SERVICE].into_iter().chain(columns.iter().map(|(note, _)| *note)).collect();
    let paragraphs = [verdict(report)].into_iter().chain(baseline_verdicts);
    Section {
        title: "Summary".to_owned(),
        paragraphs: paragraphs.chain(failover_risks(report)).collect(),
        columns: notes.iter().map(|(name, _)| *name).collect(),
        rows: report.services.iter().map(row).collect(),
        notes: owned(&notes),
        prose: true,
        is_headline: true,
        ..Section::default()
    }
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

fn rate(cycles: &Cycles) -> Text {
    format!("{:.0}/s", cycles.per_second).into()
}
