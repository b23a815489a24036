//! Draws a trial as a timeline of its holders.

use std::time::Duration;

use lockkit_measure::timeline::{Band, Bar, BarKind, Mark, MarkKind, Row, Timeline};

use crate::cli::commands::compare::fault_report::{self, Hold};
use crate::cli::output::escaped;

/// Returns an SVG image, which is also valid as a file of its own.
pub(super) fn svg(service: &str, fault: &str, history: &fault_report::Timeline) -> String {
    let band = Band {
        label: escaped(fault),
        from: Duration::from_millis(history.fault_from_ms),
        until: Duration::from_millis(history.fault_until_ms),
    };
    let timeline = Timeline {
        title: escaped(&format!("The holders of {service} under the fault {fault}")),
        duration: Duration::from_millis(history.duration_ms),
        faults: vec![band],
        rows: (0..history.holders).map(|holder| row(history, holder)).collect(),
    };
    timeline.to_svg()
}

fn row(history: &fault_report::Timeline, holder: usize) -> Row {
    let suffix = if history.target == Some(holder) { " (affected)" } else { "" };
    let label = format!("holder {}{suffix}", holder + 1);
    let mut row = Row { label, bars: Vec::new(), marks: Vec::new() };
    for hold in history.holds.iter().filter(|hold| hold.holder == holder) {
        let token = hold.fence.map_or_default(|fence| format!(", fencing token {fence}"));
        row.bars.push(bar(BarKind::Held, (hold.from_ms, hold.until_ms), &format!("held{token}")));
        let others = history.holds.iter().filter(|other| other.holder != holder);
        let overlaps = others.filter_map(|other| overlap(hold, other));
        row.bars.extend(overlaps.map(|span| bar(BarKind::Overlap, span, "two holders")));
        row.marks.extend(hold.notified_ms.map(|at| mark(MarkKind::Notified, at, "loss notified")));
        let stale_write = |at| mark(MarkKind::StaleWrite, at, "last stale write");
        row.marks.extend(hold.stale_write_ms.map(stale_write));
    }
    row
}

fn overlap(one: &Hold, other: &Hold) -> Option<(u64, u64)> {
    let from = one.from_ms.max(other.from_ms);
    let until = one.until_ms.min(other.until_ms);
    (from < until).then_some((from, until))
}

fn bar(kind: BarKind, (from, until): (u64, u64), what: &str) -> Bar {
    let tooltip = format!("{from} to {until} ms: {what}");
    Bar { kind, from: Duration::from_millis(from), until: Duration::from_millis(until), tooltip }
}

fn mark(kind: MarkKind, at: u64, what: &str) -> Mark {
    Mark { kind, at: Duration::from_millis(at), tooltip: format!("{at} ms: {what}") }
}
