//! The results of the workloads, which run without faults.

use super::{Note, or_dash, table};
use crate::cli::commands::compare::args::WorkloadKind;
use crate::cli::commands::compare::render::{Figure, Section, Text, format_micros, format_millis};
use crate::cli::commands::compare::report::{Crashes, Cycles, Percentiles, Report};

const THROUGHPUT: Note = ("cycles/s", "acquire-and-release cycles per second, over all tasks");
const PERCENTILES: Note = ("p50, p99, p99.9", "latency percentiles; a dash means too few samples");
const TIMEOUTS: Note = ("timeouts", "acquires that did not get the key within the timeout");
const FAIRNESS: Note =
    ("fairness", "Jain's index: 1 if n clients share the grants equally, 1/n if one gets all");

pub(super) fn safety(report: &Report) -> Option<Section> {
    let notes = [
        (
            "two holders",
            "grants of a key that was still held, in the contended, hot-key, flash-sale and crash \
             workloads",
        ),
        ("tokens out of order", "grants whose fencing token did not increase, in all workloads"),
    ];
    table("Safety without faults", &notes.map(|(column, _)| column), &notes, report, |service| {
        let violations = service.violations();
        let overlaps = match (violations.two_holders, service.contended_grants()) {
            (0, 0) => "not tested".to_owned(),
            (count, grants) => format!("{count} in {grants} grants"),
        };
        let tokens = match violations.fences_out_of_order {
            0 if !service.capabilities.has_fencing_tokens() => "no fencing tokens".to_owned(),
            count => format!("{count} in {} grants", service.grants()),
        };
        Some(vec![
            Text::alert_if(violations.two_holders > 0, overlaps),
            Text::alert_if(violations.fences_out_of_order > 0, tokens),
        ])
    })
}

pub(super) fn uncontended(report: &Report) -> Option<Section> {
    let title = format!("Uncontended: {} tasks, one key each", report.tasks);
    let columns =
        ["cycles/s", "acquire p50", "p99", "p99.9", "release p50", "p99", "p99.9", "cost"];
    let cost = (
        "cost",
        "the duration of a cycle divided by that of the same store's raw lock and unlock commands, \
         ± two standard errors; it depends less on the machine than latencies do",
    );
    let notes = [THROUGHPUT, ("acquire, release", "the latency of each call"), PERCENTILES, cost];
    let section = table(&title, &columns, &notes, report, |service| {
        let cycles = service.workloads.uncontended.as_ref()?;
        let mut cells = cycle_cells(cycles);
        cells.push(format!("{:.2} ± {:.2}", cycles.cost.ratio, cycles.cost.noise).into());
        Some(cells)
    })?;
    Some(Section { figure: Some(Figure::Charts(WorkloadKind::Uncontended)), ..section })
}

pub(super) fn contended(report: &Report) -> Option<Section> {
    let title = format!("Contended: {} clients, one key", report.tasks);
    let columns =
        ["cycles/s", "wait p50", "p99", "p99.9", "release p50", "p99", "p99.9", "fairness"];
    let notes = [
        THROUGHPUT,
        ("wait, release", "the latency of acquire, including the time waiting, and of release"),
        PERCENTILES,
        FAIRNESS,
    ];
    let section = table(&title, &columns, &notes, report, |service| {
        let cycles = service.workloads.contended.as_ref()?;
        let mut cells = cycle_cells(cycles);
        cells.push(format!("{:.2}", cycles.fairness).into());
        Some(cells)
    })?;
    Some(Section { figure: Some(Figure::Charts(WorkloadKind::Contended)), ..section })
}

pub(super) fn hot_key(report: &Report) -> Option<Section> {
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
        TIMEOUTS,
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

pub(super) fn flash_sale(report: &Report) -> Option<Section> {
    let settings =
        report.services.iter().find_map(|service| service.workloads.flash_sale.as_ref())?;
    let title = format!(
        "Flash sale: {} requests/s from {} clients, {} ms hold, {} timeout",
        settings.requests_per_second,
        report.tasks,
        settings.hold_ms,
        format_millis(settings.timeout_ms),
    );
    let notes = [
        ("grants/s", "grants per second over all clients, after the queue of waiters has filled"),
        TIMEOUTS,
        FAIRNESS,
    ];

    table(&title, &notes.map(|(column, _)| column), &notes, report, |service| {
        let results = service.workloads.flash_sale.as_ref()?;
        let fairness =
            if results.count > 0 { Some(format!("{:.2}", results.fairness)) } else { None };
        Some(vec![
            format!("{:.0}", results.per_second).into(),
            results.timeouts.to_string().into(),
            or_dash(fairness),
        ])
    })
}

pub(super) fn handover(report: &Report) -> Option<Section> {
    let title = "Hand-over: from a release until a waiter acquires the lock";
    let columns = ["p50", "p99", "p99.9", "server work"];
    let notes =
        [PERCENTILES, ("server work", "the increase in the servers' own counters per hand-over")];
    let section = table(title, &columns, &notes, report, |service| {
        let handovers = service.workloads.handover.as_ref()?;
        let work = handovers.work.as_ref().map(|work| format!("{} {}", work.each, work.what));
        Some(percentile_cells(&handovers.time_us).into_iter().chain([or_dash(work)]).collect())
    })?;
    Some(Section { figure: Some(Figure::Charts(WorkloadKind::Handover)), ..section })
}

pub(super) fn crash_recovery(report: &Report) -> Option<Section> {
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

pub(super) fn median_recovery(crashes: &Crashes) -> Option<u64> {
    crashes.free_after_ms.get(crashes.free_after_ms.len() / 2).copied()
}

fn cycle_cells(cycles: &Cycles) -> Vec<Text> {
    let mut cells = vec![format!("{:.0}", cycles.per_second).into()];
    cells.extend(percentile_cells(&cycles.acquire_us));
    cells.extend(percentile_cells(&cycles.release_us));
    cells
}

fn percentile_cells(times: &Percentiles) -> [Text; 3] {
    [Some(times.p50), times.p99, times.p999].map(|time| or_dash(time.map(format_micros)))
}
