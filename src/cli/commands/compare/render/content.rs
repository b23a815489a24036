//! The tables and explanations that all report formats share.

use std::iter::once;

use super::{Section, Text, format_micros};
use crate::cli::commands::compare::args::WorkloadKind;
use crate::cli::commands::compare::baseline::Comparison;
use crate::cli::commands::compare::report::{Crashes, Cycles, Percentiles, Report, Service};
use crate::cli::output::capabilities::{FEATURES, Field, GUARANTEES};

/// One or more column names, and their explanation.
type Note = (&'static str, &'static str);

const THROUGHPUT: Note = ("cycles/s", "acquire-and-release cycles per second, over all tasks");
const PERCENTILES: Note = ("p50, p99, p99.9", "latency percentiles; a dash means too few samples");
const FAIRNESS: Note =
    ("fairness", "Jain's index: 1 if n clients share the grants equally, 1/n if one gets all");
const COST: Note = (
    "cost",
    "the duration of a cycle divided by that of the same store's raw lock and unlock commands, \
     ± two standard errors; it depends less on the machine than latencies do",
);

/// Builds the report, omitting workloads that did not run. `limit` is `--max-regression`.
pub(in crate::cli::commands::compare) fn sections(
    report: &Report,
    comparisons: &[Comparison],
    limit: f64,
) -> Vec<Section> {
    let sections = [
        Some(summary(report, comparisons, limit)),
        regressions(comparisons, limit),
        safety(report),
        Some(two_holder_conditions(report)),
        uncontended(report),
        contended(report),
        hot_key(report),
        handover(report),
        crash_recovery(report),
        capabilities("Capabilities: guarantees", &GUARANTEES, report),
        capabilities("Capabilities: features", &FEATURES, report),
    ];
    sections.into_iter().flatten().map(Section::escaped).collect()
}

fn summary(report: &Report, comparisons: &[Comparison], limit: f64) -> Section {
    let columns =
        ["uncontended", "contended", "hand-over", "crash recovery", "consistency", "failover"];
    let notes = [
        ("uncontended, contended", "acquire-and-release cycles per second; a dash means not run"),
        ("hand-over, crash recovery", "median time from a release or crash to the next grant"),
        ("consistency, failover", "declared by the backend, not measured; see Capabilities"),
    ];
    let overview = table("Summary", &columns, &notes, report, |service| {
        let workloads = &service.workloads;
        let rate = |cycles: &Cycles| format!("{:.0}/s", cycles.per_second);
        let cells = [
            workloads.uncontended.as_ref().map(rate),
            workloads.contended.as_ref().map(rate),
            workloads.handover.as_ref().map(|handovers| format_micros(handovers.time_us.p50)),
            workloads.crash.as_ref().and_then(median_recovery).map(format_millis),
            Some(service.capabilities.consistency.clone()),
            service.capabilities.failover.clone(),
        ];
        Some(cells.map(or_dash).into())
    });
    let setup = format!(
        "lockkit {}, {}, {} processors, {} tasks, {} per workload in {} rounds.",
        report.lockkit,
        report.at,
        report.processors,
        report.tasks,
        format_micros(report.duration_ms as f64 * 1e3),
        report.rounds,
    );
    let mut paragraphs = vec![safety_summary(report)];
    paragraphs.extend(regression_summary(comparisons, limit));
    paragraphs.push(setup.into());
    Section { paragraphs, ..overview.unwrap_or_default() }
}

fn safety_summary(report: &Report) -> Text {
    if report.is_safe() {
        return Text::from(
            "No safety violation was observed. The run injected no server faults, so it does not \
             show how the services behave during a restart, failover or network partition.",
        );
    }
    let failed = report.services.iter().filter(|service| service.violations().any());
    let names: Vec<_> = failed.map(|service| service.name.as_str()).collect();
    Text { content: format!("SAFETY VIOLATION on {}.", names.join(", ")), alert: true }
}

fn regression_summary(comparisons: &[Comparison], limit: f64) -> Option<Text> {
    let slower = comparisons.iter().filter(|comparison| comparison.exceeds(limit));
    let slower: Vec<_> = slower.map(ToString::to_string).collect();
    if slower.is_empty() {
        return (!comparisons.is_empty()).then(|| "No regression against the baseline.".into());
    }
    Some(Text { content: format!("SLOWER than the baseline: {}.", slower.join("; ")), alert: true })
}

fn regressions(comparisons: &[Comparison], limit: f64) -> Option<Section> {
    let rows = comparisons.iter().map(|comparison| {
        let alert = comparison.exceeds(limit);
        vec![
            comparison.service.as_str().into(),
            comparison.workload.into(),
            format!("{:.2}", comparison.before.ratio).into(),
            format!("{:.2}", comparison.now.ratio).into(),
            format!("{:+.0} %", comparison.change() * 100.0).into(),
            format!("± {:.0} %", comparison.noise() * 100.0).into(),
            Text { content: if alert { "SLOWER" } else { "ok" }.to_owned(), alert },
        ]
    });
    (!comparisons.is_empty()).then(|| Section {
        title: format!("Against the baseline: limit {:+.0} %", limit * 100.0),
        columns: vec!["service", "workload", "old cost", "new cost", "change", "noise", "result"],
        rows: rows.collect(),
        notes: owned(&[
            ("old cost, new cost", "the duration of a cycle relative to the store's raw commands"),
            ("change, noise", "the relative change in cost, and its uncertainty"),
            ("result", "whether the change exceeds the limit after allowing for noise"),
        ]),
        ..Section::default()
    })
}

fn safety(report: &Report) -> Option<Section> {
    let notes = [
        (
            "two holders",
            "grants of a key that was still held, in the contended, hot-key and crash workloads",
        ),
        ("tokens out of order", "grants whose fencing token did not increase, in all workloads"),
    ];
    table("Safety", &notes.map(|(column, _)| column), &notes, report, |service| {
        let violations = service.violations();
        let overlaps = match (violations.two_holders, service.contended_grants()) {
            (0, 0) => "not tested".to_owned(),
            (count, grants) => format!("{count} in {grants} grants, no server faults injected"),
        };
        let tokens = match violations.fences_out_of_order {
            0 if !service.capabilities.has_fencing_tokens() => "no fencing tokens".to_owned(),
            count => format!("{count} in {} grants", service.grants()),
        };
        Some(vec![
            Text { content: overlaps, alert: violations.two_holders > 0 },
            Text { content: tokens, alert: violations.fences_out_of_order > 0 },
        ])
    })
}

fn two_holder_conditions(report: &Report) -> Section {
    let note = |service: &Service| (service.name.clone(), service.capabilities.two_holders.clone());
    Section {
        title: "When two holders are possible".to_owned(),
        notes: report.services.iter().map(note).collect(),
        ..Section::default()
    }
}

fn uncontended(report: &Report) -> Option<Section> {
    let title = format!("Uncontended: {} tasks, one key each", report.tasks);
    let columns =
        ["cycles/s", "acquire p50", "p99", "p99.9", "release p50", "p99", "p99.9", "cost"];
    let notes = [THROUGHPUT, ("acquire, release", "the latency of each call"), PERCENTILES, COST];
    let section = table(&title, &columns, &notes, report, |service| {
        service.workloads.uncontended.as_ref().map(cycle_cells)
    })?;
    Some(Section { charts: Some(WorkloadKind::Uncontended), ..section })
}

fn contended(report: &Report) -> Option<Section> {
    let title = format!("Contended: {} clients, one key", report.tasks);
    let columns =
        ["cycles/s", "wait p50", "p99", "p99.9", "release p50", "p99", "p99.9", "cost", "fairness"];
    let notes = [
        THROUGHPUT,
        ("wait, release", "the latency of acquire, including the time waiting, and of release"),
        PERCENTILES,
        COST,
        FAIRNESS,
    ];
    let section = table(&title, &columns, &notes, report, |service| {
        let cycles = service.workloads.contended.as_ref()?;
        let mut cells = cycle_cells(cycles);
        cells.push(format!("{:.2}", cycles.fairness).into());
        Some(cells)
    })?;
    Some(Section { charts: Some(WorkloadKind::Contended), ..section })
}

fn hot_key(report: &Report) -> Option<Section> {
    let settings = report.services.iter().find_map(|service| service.workloads.hot_key.as_ref())?;
    let title = format!(
        "Hot key: {} clients, {} ms hold, {} timeout",
        report.tasks,
        settings.hold_ms,
        format_millis(settings.timeout_ms),
    );
    let notes = [
        THROUGHPUT,
        ("longest wait", "the duration of the slowest acquire, including those that timed out"),
        ("timeouts", "acquires that did not get the key within the timeout"),
        FAIRNESS,
    ];
    table(&title, &notes.map(|(column, _)| column), &notes, report, |service| {
        let results = service.workloads.hot_key.as_ref()?;
        Some(vec![
            format!("{:.0}", results.per_second).into(),
            format_micros(results.longest_wait_us as f64).into(),
            results.timeouts.to_string().into(),
            format!("{:.2}", results.fairness).into(),
        ])
    })
}

fn handover(report: &Report) -> Option<Section> {
    let title = "Hand-over: from a release until a waiter acquires the lock";
    let columns = ["p50", "p99", "p99.9", "server work"];
    let notes =
        [PERCENTILES, ("server work", "the increase in the servers' own counters per hand-over")];
    let section = table(title, &columns, &notes, report, |service| {
        let handovers = service.workloads.handover.as_ref()?;
        let work = handovers.work.as_ref().map(|work| format!("{} {}", work.each, work.what));
        Some(percentile_cells(&handovers.time_us).into_iter().chain([or_dash(work)]).collect())
    })?;
    Some(Section { charts: Some(WorkloadKind::Handover), ..section })
}

fn crash_recovery(report: &Report) -> Option<Section> {
    let notes = [
        ("TTL", "the lease that the killed holders requested"),
        ("median, longest", "the time from killing a holder until a waiter acquires its lock"),
    ];
    table("Crash recovery", &["TTL", "median", "longest"], &notes, report, |service| {
        let crashes = service.workloads.crash.as_ref()?;
        let times = [crashes.ttl_ms, median_recovery(crashes)?, *crashes.free_after_ms.last()?];
        Some(times.map(format_millis).map(Text::from).into())
    })
}

fn capabilities(title: &str, fields: &[Field], report: &Report) -> Option<Section> {
    let columns: Vec<_> = fields.iter().map(|field| field.name).collect();
    let notes: Vec<_> = fields.iter().map(|field| (field.name, field.description)).collect();
    table(title, &columns, &notes, report, |service| {
        Some(fields.iter().map(|field| (field.value)(&service.capabilities).into()).collect())
    })
}

/// Builds a table with one row per service. Returns `None` if no service has `cells`.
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
        columns: [&["service"], columns].concat(),
        rows,
        notes: owned(notes),
        ..Section::default()
    })
}

fn owned(notes: &[Note]) -> Vec<(String, String)> {
    notes.iter().map(|&(term, explanation)| (term.to_owned(), explanation.to_owned())).collect()
}

fn cycle_cells(cycles: &Cycles) -> Vec<Text> {
    let mut cells = vec![format!("{:.0}", cycles.per_second).into()];
    cells.extend(percentile_cells(&cycles.acquire_us));
    cells.extend(percentile_cells(&cycles.release_us));
    cells.push(format!("{:.2} ± {:.2}", cycles.cost.ratio, cycles.cost.noise).into());
    cells
}

fn percentile_cells(times: &Percentiles) -> [Text; 3] {
    [Some(times.p50), times.p99, times.p999].map(|time| or_dash(time.map(format_micros)))
}

fn median_recovery(crashes: &Crashes) -> Option<u64> {
    crashes.free_after_ms.get(crashes.free_after_ms.len() / 2).copied()
}

fn format_millis(millis: u64) -> String {
    format_micros(millis as f64 * 1e3)
}

fn or_dash(value: Option<String>) -> Text {
    value.as_deref().unwrap_or("-").into()
}
