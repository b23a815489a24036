//! Measures a backend's throughput relative to its baseline.
//!
//! Absolute throughput varies with machine load. The two therefore alternate on the same store for
//! many rounds, and the result is the ratio of their medians.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::DistributedLock;
use lockkit_measure::{ExclusionCheckers, Median, Round, Violations, Workload};

use crate::raw::{self, RawLock};
use crate::store;

const ROUNDS: usize = 15;

/// The duration of one round, for each of the baseline and the backend.
const ROUND_DURATION: Duration = Duration::from_millis(300);

const WARM_UP: Duration = Duration::from_millis(75);

/// Prints a table for each URL query in `variants`, with a row for each number of tasks.
pub(crate) async fn run(backend: &str, url: &str, variants: &[String], task_counts: &[usize]) {
    let max_tasks = task_counts.iter().copied().max().unwrap_or(1);
    let baseline = raw::open(backend, url, max_tasks).await;
    for params in variants {
        let lock = store::clients(&store::with_params(url, params), 1);
        println!("{}", store::with_params(backend, params));
        print_row([
            "tasks",
            "base 1/s",
            "lock 1/s",
            "ratio",
            "(min-max)",
            "latency",
            "base p50",
            "base p99",
            "lock p50",
            "lock p99",
        ]);
        for &tasks in task_counts {
            compare(Workload::Uncontended { tasks }, &baseline, &lock).await;
        }
        println!();
    }
    println!(
        "{ROUNDS} alternating rounds of {ROUND_DURATION:?}, with a key for each task; base = baseline, \
         lock = lockkit.\n\
         ratio: lock/base median throughput, with its per-round range. latency: base/lock median \
         latency.\n"
    );
}

async fn compare(
    workload: Workload,
    baseline: &Arc<dyn RawLock>,
    lock: &[Arc<dyn DistributedLock>],
) {
    let baseline = Arc::clone(baseline);
    let cycle = move |task, key| {
        let baseline = Arc::clone(&baseline);
        async move {
            baseline.cycle(task, key).await;
            Ok(())
        }
    };
    let on_baseline =
        async |time| workload.on_baseline(time, cycle.clone()).await.expect("the baseline failed");
    let on_lock = async |time| {
        let round = workload.on_lock(lock, time, &mut ExclusionCheckers::default()).await;
        let round = round.expect("the backend failed");
        assert_eq!(round.faults, Violations::default(), "safety violation during the benchmark");
        round
    };

    on_baseline(WARM_UP).await;
    on_lock(WARM_UP).await;
    let mut baseline_rounds = Vec::new();
    let mut lock_rounds = Vec::new();
    // The order is swapped every round to avoid bias.
    for round in 0..ROUNDS {
        if round % 2 == 0 {
            baseline_rounds.push(on_baseline(ROUND_DURATION).await);
            lock_rounds.push(on_lock(ROUND_DURATION).await);
        } else {
            lock_rounds.push(on_lock(ROUND_DURATION).await);
            baseline_rounds.push(on_baseline(ROUND_DURATION).await);
        }
    }
    report(workload, &baseline_rounds, &lock_rounds);
}

fn report(workload: Workload, baseline: &[Round], lock: &[Round]) {
    let ratios = baseline.iter().zip(lock).map(|(baseline, lock)| lock.rate() / baseline.rate());
    let min = ratios.clone().fold(f64::INFINITY, f64::min);
    let max = ratios.fold(0.0, f64::max);
    let baseline_rate = median(baseline, Round::rate);
    let lock_rate = median(lock, Round::rate);
    print_row([
        &workload.tasks().to_string(),
        &format!("{baseline_rate:.0}"),
        &format!("{lock_rate:.0}"),
        &format!("{:.2}", lock_rate / baseline_rate),
        &format!("({min:.2}-{max:.2})"),
        &format!("{:.2}", median(baseline, Round::cycle) / median(lock, Round::cycle)),
        &latency(baseline, 0.5),
        &latency(baseline, 0.99),
        &latency(lock, 0.5),
        &latency(lock, 0.99),
    ]);
}

fn print_row(cells: [&str; 10]) {
    println!("{}", cells.map(|cell| format!("{cell:>11}")).join(" "));
}

fn median(rounds: &[Round], metric: impl Fn(&Round) -> f64) -> f64 {
    Median::of(rounds.iter().map(metric)).map_or(f64::NAN, |median| median.value)
}

/// Formats a quantile of the durations of all cycles.
fn latency(rounds: &[Round], quantile: f64) -> String {
    let mut cycles = rounds[0].cycles.clone();
    for round in &rounds[1..] {
        cycles += &round.cycles;
    }
    format!("{:.1?}", Duration::from_nanos(cycles.value_at_quantile(quantile)))
}
