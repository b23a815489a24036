//! Formats the results as aligned Markdown tables.

use std::fmt::Write;

use lockkit_measure::{Faults, Histogram, Median};

use crate::work::Sample;
use crate::{Candidate, Group};

/// The accumulated results of one peer (lock implementation) in one workload.
pub struct Record {
    rates: Vec<f64>,
    /// In microseconds.
    waits: Histogram<u64>,
    failed: usize,
    faults: Faults,
}

impl Default for Record {
    fn default() -> Self {
        let waits = Histogram::new_with_max(60_000_000, 3).expect("invalid histogram bounds");
        Self { rates: Vec::new(), waits, failed: 0, faults: Faults::default() }
    }
}

impl Record {
    /// Adds one round. For a warm-up round (`measured` is false), only safety violations count.
    pub fn add(&mut self, sample: Sample, measured: bool) {
        self.faults += Faults { overlaps: sample.overlaps, disorders: sample.disorders };
        if measured {
            self.rates.push(sample.cycles as f64 / sample.seconds);
            self.failed += sample.failed + sample.lost;
            sample.waits.into_iter().for_each(|wait| self.waits.saturating_record(wait));
        }
    }

    fn rate(&self) -> f64 {
        Median::of(self.rates.iter().copied()).map_or(f64::NAN, |median| median.value)
    }

    fn wait(&self, quantile: f64) -> String {
        format!("{:.1} ms", self.waits.value_at_quantile(quantile) as f64 / 1e3)
    }
}

/// Formats the throughput and wait time table.
pub fn throughput(groups: &[Group]) -> String {
    let header = [
        "",
        "1 task: cycles/s",
        "ratio",
        "in `main`",
        "16 tasks: cycles/s",
        "ratio",
        "8 on one key: cycles/s",
        "wait p50",
        "p99",
        "failed",
    ];
    render(groups, header, |candidate, baseline| {
        let [one, _, many, contended, _] = &candidate.records;
        let rate = |record: &Record| format!("{:.0}", record.rate());
        let ratio = |index: usize| {
            format!("{:.2}", candidate.records[index].rate() / baseline.records[index].rate())
        };
        [
            candidate.peer.name.to_owned(),
            rate(one),
            ratio(0),
            ratio(1),
            rate(many),
            ratio(2),
            rate(contended),
            contended.wait(0.5),
            contended.wait(0.99),
            contended.failed.to_string(),
        ]
    })
}

/// Formats the hand-over, crash recovery and safety table.
pub fn handover_and_faults(groups: &[Group]) -> String {
    let header = [
        "",
        "hand-over p50",
        "p99",
        "holder killed: free after",
        "longest",
        "held past TTL: rival acquired",
        "loss reported",
        "overlaps observed",
        "fencing tokens",
    ];
    render(groups, header, |candidate, _| {
        let [.., handover] = &candidate.records;
        let (long, killed) = candidate.trials.split_first().expect("no fault trial ran");
        let seconds = |seconds: f64| format!("{seconds:.1} s");
        let after: Option<Vec<f64>> = killed.iter().map(|trial| trial.after).collect();
        let after = after.unwrap_or_default();
        let longest = after.iter().copied().reduce(f64::max);
        let loss_reported =
            long.overlap_after.map(|_| if long.loss_reported { "on release" } else { "no" });
        let mut faults = Faults { overlaps: 0, ..long.faults };
        candidate.records.iter().for_each(|record| faults += record.faults);
        killed.iter().for_each(|trial| faults += trial.faults);
        let fences = match faults.disorders {
            _ if !long.fenced => "-".to_owned(),
            0 => "increasing".to_owned(),
            count => format!("{count} out of order"),
        };
        let or = |cell: Option<String>, none: &str| cell.unwrap_or_else(|| none.to_owned());
        [
            candidate.peer.name.to_owned(),
            handover.wait(0.5),
            handover.wait(0.99),
            or(Median::of(after).map(|median| seconds(median.value)), "-"),
            or(longest.map(seconds), "-"),
            or(long.overlap_after.map(|after| format!("after {}", seconds(after))), "no"),
            or(loss_reported.map(str::to_owned), "-"),
            faults.overlaps.to_string(),
            fences,
        ]
    })
}

/// Formats one row per peer that ran. `row` receives the peer and the baseline of its group.
fn render<const N: usize>(
    groups: &[Group],
    header: [&str; N],
    row: impl Fn(&Candidate, &Candidate) -> [String; N],
) -> String {
    let mut rows = vec![header.map(str::to_owned), header.map(|_| "---".to_owned())];
    for group in groups {
        let mut title = header.map(|_| String::new());
        title[0] = format!("**{}**", group.server);
        rows.push(title);
        let measured =
            group.candidates.iter().filter(|candidate| !candidate.records[0].rates.is_empty());
        rows.extend(measured.map(|candidate| row(candidate, &group.candidates[0])));
    }
    let width = |index: usize| rows.iter().map(|row| row[index].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..N).map(width).collect();
    let mut text = String::new();
    for row in &rows {
        for (cell, width) in row.iter().zip(&widths) {
            let _ = write!(text, "| {cell:<width$} ");
        }
        text.push_str("|\n");
    }
    text
}
