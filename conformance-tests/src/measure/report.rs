//! Aggregates benchmark rounds and formats the results.

use std::fmt::Write as _;
use std::time::Duration;

use hdrhistogram::Histogram;
use lockkit_measure::{Median, Round, Workload};

/// A report row: the results of the backend and the baseline for one workload.
///
/// A cycle is one acquire and its release. The `floor` fields describe the baseline.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ReportRow {
    /// The workload.
    pub workload: Workload,
    /// The baseline's median throughput, in cycles per second.
    pub floor_rate: f64,
    /// The backend's median throughput, in cycles per second.
    pub lock_rate: f64,
    /// The baseline's cycle latency in nanoseconds, as the median of the per-round medians.
    pub floor_cycle: f64,
    /// The backend's cycle latency in nanoseconds, as the median of the per-round medians.
    pub lock_cycle: f64,
    /// The minimum and maximum per-round throughput ratio.
    pub spread: (f64, f64),
    /// The baseline's cycle latencies over all rounds, in nanoseconds.
    pub floor: Histogram<u64>,
    /// The backend's cycle latencies over all rounds, in nanoseconds.
    pub lock: Histogram<u64>,
}

impl ReportRow {
    pub(crate) fn new(workload: Workload, baseline: &[Round], lock: &[Round]) -> Self {
        let ratios =
            baseline.iter().zip(lock).map(|(baseline, lock)| lock.rate() / baseline.rate());
        let ratios = sorted(ratios.collect());
        Self {
            workload,
            floor_rate: median(baseline, Round::rate),
            lock_rate: median(lock, Round::rate),
            floor_cycle: median(baseline, Round::cycle),
            lock_cycle: median(lock, Round::cycle),
            spread: (ratios[0], ratios[ratios.len() - 1]),
            floor: merged_cycles(baseline),
            lock: merged_cycles(lock),
        }
    }

    /// Returns the backend's throughput divided by the baseline's; 1.0 means no overhead.
    pub fn ratio(&self) -> f64 {
        self.lock_rate / self.floor_rate
    }

    /// Returns the baseline's median latency divided by the backend's. This is less sensitive to
    /// background load than [`ratio`](Self::ratio).
    pub fn ratio_of_cycles(&self) -> f64 {
        self.floor_cycle / self.lock_cycle
    }
}

fn sorted(mut numbers: Vec<f64>) -> Vec<f64> {
    numbers.sort_by(f64::total_cmp);
    numbers
}

fn median(rounds: &[Round], metric: impl Fn(&Round) -> f64) -> f64 {
    Median::of(rounds.iter().map(metric)).map_or(f64::NAN, |median| median.value)
}

fn merged_cycles(rounds: &[Round]) -> Histogram<u64> {
    let mut all = rounds[0].cycles.clone();
    for round in &rounds[1..] {
        all += &round.cycles;
    }
    all
}

/// Formats `lines` as a plain-text table.
pub fn table(title: &str, lines: &[ReportRow]) -> String {
    let mut text = format!("{title}\n");
    let _ = writeln!(
        text,
        "{:<14} {:>9} {:>9} {:>6} {:>12} {:>7} {:>9} {:>9} {:>9} {:>9}",
        "",
        "base 1/s",
        "lock 1/s",
        "ratio",
        "(min-max)",
        "latency",
        "base p50",
        "base p99",
        "lock p50",
        "lock p99"
    );
    for line in lines {
        let name = match line.workload {
            Workload::Uncontended { tasks } => format!("{tasks} x own key"),
            Workload::Contended { tasks } => format!("{tasks} x one key"),
        };
        let spread = format!("({:.2}-{:.2})", line.spread.0, line.spread.1);
        let [a, b] = [0.5, 0.99].map(|q| format_nanos(line.floor.value_at_quantile(q)));
        let [c, d] = [0.5, 0.99].map(|q| format_nanos(line.lock.value_at_quantile(q)));
        let _ = writeln!(
            text,
            "{name:<14} {:>9.0} {:>9.0} {:>6.2} {spread:>12} {:>7.2} {a:>9} {b:>9} {c:>9} {d:>9}",
            line.floor_rate,
            line.lock_rate,
            line.ratio(),
            line.ratio_of_cycles()
        );
    }
    text
}

fn format_nanos(nanos: u64) -> String {
    let time = Duration::from_nanos(nanos);
    format!("{time:.1?}")
}
