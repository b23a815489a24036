//! Draws a violation as an SVG timeline, with nearby faults and operations on the same key.

use std::path::PathBuf;
use std::time::Duration;

use lockkit_core::BootInstant;
use lockkit_measure::timeline::{Band, Bar, BarKind, Mark, MarkKind, Row, Timeline};

use super::checker::Violation;
use super::record::{LockCycle, Outcome};

/// The time shown before and after the violation.
const MARGIN: Duration = Duration::from_millis(500);

/// The name, start and end of each injected fault.
pub(super) type FaultIntervals = [(&'static str, BootInstant, BootInstant)];

/// Writes the timeline to a temporary file. Returns its path, or `None` if the write fails.
pub(super) fn save(
    violation: &Violation,
    passes: &[LockCycle],
    faults: &FaultIntervals,
) -> Option<PathBuf> {
    let path = std::env::temp_dir().join(format!("lockkit-history-{}.svg", std::process::id()));
    std::fs::write(&path, describe(violation, passes, faults).to_svg()).ok()?;
    Some(path)
}

/// Returns the interval from the acquire call to the end of the hold.
fn span(pass: &LockCycle) -> (BootInstant, BootInstant) {
    let believed = pass.hold().and_then(|hold| hold.held_interval);
    (pass.requested_at, believed.map_or(pass.ended, |(_, until)| until.max(pass.ended)))
}

fn involved(violation: &Violation) -> Vec<&LockCycle> {
    match violation {
        Violation::Overlap(one, other) | Violation::Fence(one, other) => vec![one, other],
        Violation::Vanished(pass)
        | Violation::Untold(pass)
        | Violation::Late(pass, _)
        | Violation::Stuck(pass, _)
        | Violation::Unexplained(pass) => vec![pass],
    }
}

fn describe(violation: &Violation, passes: &[LockCycle], faults: &FaultIntervals) -> Timeline {
    let involved = involved(violation);
    let key = &involved[0].key;
    let spans = involved.iter().map(|pass| span(pass));
    // Zoom in on the ends of the holds and the return of the last acquire. Otherwise a long wait or
    // hold would fill the image.
    let from = involved.last().map_or(involved[0].requested_at, |last| last.ended);
    let (first, last) = spans.fold((from, from), |(a, b), (_, until)| (a.min(until), b.max(until)));
    let first = first - MARGIN;
    let last = last + MARGIN;
    let is_visible = |(from, until): (BootInstant, BootInstant)| from <= last && until >= first;
    let mut shown: Vec<_> =
        passes.iter().filter(|p| p.key == *key && is_visible(span(p))).collect();
    shown.sort_by_key(|pass| pass.requested_at);
    let faults = faults.iter().filter(|(_, from, to)| is_visible((*from, *to)));
    let faults = faults.map(|(name, from, to)| Band {
        label: (*name).to_owned(),
        from: from.since(first),
        until: to.since(first),
    });
    let summary = violation.to_string();
    let summary = summary.split(':').next().unwrap_or_default();
    let rows = shown.into_iter().map(|pass| row(pass, first, involved.contains(&pass), violation));
    let heading = Row { label: format!("{key}: {summary}"), ..Row::default() };
    Timeline {
        title: heading.label.clone(),
        duration: last.since(first),
        faults: faults.collect(),
        rows: std::iter::once(heading).chain(rows).collect(),
    }
}

/// Describes one lock cycle, with times relative to `start`.
fn row(pass: &LockCycle, start: BootInstant, is_involved: bool, violation: &Violation) -> Row {
    let bar = |kind, from: BootInstant, until: BootInstant| Bar {
        kind,
        from: from.since(start),
        until: until.since(start),
        tooltip: format!("{:?}", until.since(from)),
    };
    let mark = |kind, at: BootInstant, tooltip: &str| {
        (at >= start).then(|| Mark { kind, at: at.since(start), tooltip: tooltip.to_owned() })
    };
    let mut row = Row { label: format!("process {}", pass.process), ..Row::default() };
    row.bars.push(bar(BarKind::Waiting, pass.requested_at, pass.ended));
    match &pass.outcome {
        Outcome::Refused(reason) => row.label += &format!(", {reason}"),
        Outcome::Granted(hold) => {
            let overlaps = is_involved && matches!(violation, Violation::Overlap(..));
            let kind = if overlaps { BarKind::Overlap } else { BarKind::Held };
            row.bars.extend(hold.held_interval.map(|(from, until)| bar(kind, from, until)));
            row.marks.extend(mark(MarkKind::Deadline, hold.deadline, "deadline"));
            if let Some((at, reason)) = &hold.loss {
                row.marks.extend(mark(MarkKind::Notified, *at, reason));
            }
            row.label.extend(hold.fence.map(|fence| format!(", fencing token {fence}")));
        }
    }
    if is_involved {
        row.label += " (violation)";
    }
    row
}

#[cfg(test)]
mod tests {
    use lockkit_core::Mode;
    use lockkit_measure::history::Hold;

    use super::*;

    #[test]
    fn draws_overlapping_holders_and_nearby_faults() {
        let at = |millis: u64| BootInstant::from_nanos(millis * 1_000_000);
        let held = |process, from, until| LockCycle {
            process,
            key: "a<b".to_owned(),
            mode: Mode::Exclusive,
            requested_at: at(from),
            ended: at(from),
            limit: Duration::from_secs(5),
            outcome: Outcome::Granted(Hold {
                fence: Some(7),
                held_interval: Some((at(from), at(until))),
                deadline: at(until),
                loss: None,
            }),
        };
        let passes = [held(0, 10_000, 12_000), held(1, 11_900, 12_100), held(2, 90_000, 91_000)];
        let violation = Violation::Overlap(passes[0].clone(), passes[1].clone());
        let faults = [("server killed", at(11_000), at(11_800)), ("later", at(80_000), at(81_000))];
        let timeline = describe(&violation, &passes, &faults);
        let bars = timeline.rows.iter().flat_map(|row| &row.bars);
        assert_eq!(bars.filter(|bar| bar.kind == BarKind::Overlap).count(), 2);
        let svg = timeline.to_svg();
        assert!(svg.contains("server killed") && !svg.contains("later"), "{svg}");
        assert!(svg.contains("process 1") && !svg.contains("process 2"), "{svg}");
        assert!(svg.contains("a&lt;b") && !svg.contains("a<b"), "{svg}");
    }
}
