//! Formats the results as aligned Markdown tables.

use std::fmt::Write;

use lockkit_measure::{Histogram, Median, Violations, fairness};

use crate::work::Sample;
use crate::{Candidate, Group};

/// A longer wait counts as a timeout. The acquire is not aborted, because not every library can
/// cancel one.
const TIMEOUT_MICROS: u64 = 1_000_000;

/// A value, or `None` if it was not measured or does not apply.
type Cell = Option<String>;

/// The accumulated results of one peer (lock implementation) in one workload.
pub struct Record {
    rates: Vec<f64>,
    /// Jain's index of each round.
    fairness: Vec<f64>,
    /// The smallest percentage of the grants that a task or client received, in each round.
    smallest_shares: Vec<f64>,
    /// The median wait of each round, in milliseconds.
    median_waits: Vec<f64>,
    /// The longest wait of each round, in milliseconds.
    longest_waits: Vec<f64>,
    /// The waits of all rounds, in microseconds.
    waits: Histogram<u64>,
    timeouts: usize,
    failed: usize,
    faults: Violations,
}

impl Default for Record {
    fn default() -> Self {
        Self {
            rates: Vec::new(),
            fairness: Vec::new(),
            smallest_shares: Vec::new(),
            median_waits: Vec::new(),
            longest_waits: Vec::new(),
            waits: Histogram::new_with_max(60_000_000, 3).expect("invalid histogram bounds"),
            timeouts: 0,
            failed: 0,
            faults: Violations::default(),
        }
    }
}

impl Record {
    /// Adds one round. For a warm-up round (`measured` is false), only safety violations count.
    pub fn add(&mut self, sample: Sample, measured: bool) {
        self.faults += Violations { overlaps: sample.overlaps, disorders: sample.disorders };
        if measured {
            self.rates.push(sample.cycles as f64 / sample.seconds);
            self.fairness.extend(fairness(&sample.shares));
            if let Some(smallest) = sample.shares.iter().min()
                && sample.cycles > 0
            {
                self.smallest_shares.push(100.0 * *smallest as f64 / sample.cycles as f64);
            }
            let millis: Vec<_> = sample.waits.iter().map(|wait| *wait as f64 / 1e3).collect();
            self.median_waits.extend(median(&millis));
            self.longest_waits.extend(millis.into_iter().reduce(f64::max));
            self.timeouts += sample.waits.iter().filter(|wait| **wait > TIMEOUT_MICROS).count();
            self.failed += sample.failed + sample.lost;
            sample.waits.into_iter().for_each(|wait| self.waits.saturating_record(wait));
        }
    }

    pub fn median_rate(&self) -> Option<f64> {
        median(&self.rates)
    }

    fn rate(&self) -> Cell {
        spread(&self.rates, 0)
    }

    fn wait(&self, quantile: f64) -> Cell {
        self.if_measured(format!("{:.1} ms", self.waits.value_at_quantile(quantile) as f64 / 1e3))
    }

    fn if_measured(&self, value: impl ToString) -> Cell {
        (!self.rates.is_empty()).then(|| value.to_string())
    }
}

fn median(numbers: &[f64]) -> Option<f64> {
    Median::of(numbers.iter().copied()).map(|median| median.value)
}

/// Formats one value per round as `median (minimum–maximum)`.
fn spread(rounds: &[f64], decimals: usize) -> Cell {
    let median = median(rounds)?;
    let min = rounds.iter().copied().reduce(f64::min)?;
    let max = rounds.iter().copied().reduce(f64::max)?;
    Some(format!("{median:.decimals$} ({min:.decimals$}–{max:.decimals$})"))
}

/// Formats the table of the workloads whose tasks share one client.
pub fn one_client(groups: &[Group]) -> String {
    let header = [
        "1 task: cycles/s",
        "ratio",
        "in `main`",
        "16 tasks: cycles/s",
        "ratio",
        "8 on one key: cycles/s",
        "wait p50",
        "p99",
        "longest (ms)",
        "failed",
    ];
    render(groups, "One client", header, |candidate, baseline| {
        let [one, _, many, contended, ..] = &candidate.records;
        let ratio = |index: usize| {
            let rate = |candidate: &Candidate| candidate.records[index].median_rate();
            Some(format!("{:.2}", rate(candidate)? / rate(baseline)?))
        };
        [
            one.rate(),
            ratio(0),
            ratio(1),
            many.rate(),
            ratio(2),
            contended.rate(),
            contended.wait(0.5),
            contended.wait(0.99),
            spread(&contended.longest_waits, 0),
            contended.if_measured(contended.failed),
        ]
    })
}

/// Formats the table of the workloads in which each task has its own client.
pub fn separate_clients(groups: &[Group]) -> String {
    let header = [
        "hot key: cycles/s",
        "wait p50",
        "p99",
        "longest (ms)",
        "timeouts (1 s)",
        "Jain's index",
        "hand-over p50 (ms)",
        "p99",
    ];
    render(groups, "Separate clients", header, |candidate, _| {
        let [.., handover, hot_key] = &candidate.records;
        [
            hot_key.rate(),
            hot_key.wait(0.5),
            hot_key.wait(0.99),
            spread(&hot_key.longest_waits, 0),
            hot_key.if_measured(hot_key.timeouts),
            spread(&hot_key.fairness, 2),
            spread(&handover.median_waits, 1),
            handover.wait(0.99),
        ]
    })
}

/// Formats the table of the `flash-sale` workload.
pub fn flash_sale(groups: &[Group]) -> String {
    let header = [
        "1 instance: grants/s",
        "3 instances: grants/s",
        "smallest share (%)",
        "safety violations",
    ];
    render(groups, "Flash sale", header, |candidate, _| {
        let [one, three] = &candidate.sales;
        let mut faults = one.faults;
        faults += three.faults;
        [
            spread(&one.rates, 1),
            spread(&three.rates, 1),
            spread(&three.smallest_shares, 0),
            one.if_measured(faults.overlaps + faults.disorders),
        ]
    })
}

/// Formats the crash recovery and safety table.
pub fn faults(groups: &[Group]) -> String {
    let header = [
        "holder killed: free after",
        "longest",
        "held past TTL: rival acquired",
        "loss reported",
        "overlaps observed",
        "fencing tokens",
    ];
    render(groups, "Faults and safety", header, |candidate, _| {
        let long = candidate.trials.first();
        let killed = candidate.trials.iter().skip(1);
        let seconds = |seconds: f64| format!("{seconds:.1} s");
        let after: Option<Vec<f64>> = killed.clone().map(|trial| trial.after).collect();
        let after = after.unwrap_or_default();
        let rival = long.map(|long| match long.overlap_after {
            Some(after) => format!("after {}", seconds(after)),
            None => "no".to_owned(),
        });
        let loss_reported = long
            .filter(|long| long.overlap_after.is_some())
            .map(|long| if long.loss_reported { "on release" } else { "no" });
        let mut faults =
            Violations { overlaps: 0, disorders: long.map_or(0, |long| long.faults.disorders) };
        candidate.records.iter().for_each(|record| faults += record.faults);
        killed.for_each(|trial| faults += trial.faults);
        let fences = match faults.disorders {
            0 => long.is_some_and(|long| long.fenced).then(|| "increasing".to_owned()),
            count => Some(format!("{count} out of order")),
        };
        [
            median(&after).map(seconds),
            after.iter().copied().reduce(f64::max).map(seconds),
            rival,
            loss_reported.map(str::to_owned),
            Some(faults.overlaps.to_string()),
            fences,
        ]
    })
}

/// Formats one row per peer that ran. `row` receives the peer and the baseline of its group.
/// Rows and columns without any value are omitted, and so is a table without columns.
fn render<const N: usize>(
    groups: &[Group],
    title: &str,
    header: [&str; N],
    row: impl Fn(&Candidate, &Candidate) -> [Cell; N],
) -> String {
    let line = |name: &str, cells: [String; N]| [&[name.to_owned()], &cells[..]].concat();
    let mut rows = vec![line(title, header.map(str::to_owned)), vec!["---".to_owned(); N + 1]];
    let mut has_value = [false; N];
    for group in groups {
        rows.push(line(&format!("**{}**", group.title), header.map(|_| String::new())));
        for candidate in group.candidates.iter().filter(|candidate| candidate.error.is_none()) {
            let cells = row(candidate, &group.candidates[0]);
            if cells.iter().all(Option::is_none) {
                continue;
            }
            has_value.iter_mut().zip(&cells).for_each(|(any, cell)| *any |= cell.is_some());
            let cells = cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned()));
            rows.push(line(candidate.peer.name, cells));
        }
    }
    if !has_value.contains(&true) {
        return String::new();
    }
    let width = |index: usize| rows.iter().map(|row| row[index].chars().count()).max().unwrap_or(0);
    let columns = (0..=N).filter(|index| *index == 0 || has_value[index - 1]);
    let columns: Vec<_> = columns.map(|index| (index, width(index))).collect();
    let mut text = String::new();
    for row in &rows {
        for &(index, width) in &columns {
            let _ = write!(text, "| {:<width$} ", row[index]);
        }
        text.push_str("|\n");
    }
    text + "\n"
}
