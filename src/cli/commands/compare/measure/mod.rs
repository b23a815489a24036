//! Runs the workloads, most of them in short rounds. The stores take turns, so that
//! background load affects them equally.
//!
//! The cost of a cycle is relative to the store's raw commands, and the report has its median over
//! the rounds. The raw commands are:
//!
//! - Redis: `SET NX PX`, then a compare-and-delete script. Redlock sends them to all servers
//!   concurrently.
//! - etcd: a transaction that creates a key under an existing lease, then a delete.
//! - ZooKeeper: a pipelined create and list of children, then a delete.
//! - Kubernetes: a create of a Lease, then a conditional delete.
//! - SQL: two writes to a row, in separate transactions, regardless of the strategy.
//!
//! The cost of `contended` appears only in JSON and in a comparison with a baseline. Its divisor is
//! the raw commands of a single task, so it is not lockkit's overhead.

mod cpu_time;
mod crash;
mod flash_sale;
pub(crate) mod handover;
mod hot_key;
mod server_work;

use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use lockkit_core::Baseline;
use lockkit_measure::{ExclusionCheckers, Median, Round, Workload};

use self::cpu_time::CpuTime;
use super::args::{CompareArgs, WorkloadKind};
use super::candidate::Candidate;
use super::report::{
    Cost, Cycles, FlashSaleResults, HotKeyResults, Percentiles, Report, Service, Violations,
    Workloads,
};
use crate::cli::output::escaped;
use crate::cli::output::exit::Exit;
use crate::cli::output::stderr;

/// The target duration of a round: short enough for many samples, long enough for slow stores.
const ROUND_DURATION: Duration = Duration::from_millis(100);

/// With fewer rounds, the standard error of the median is unreliable.
const MIN_ROUNDS: u32 = 7;

/// The accumulated measurements of one store.
#[derive(Default)]
struct Measurements {
    uncontended: Series,
    contended: Series,
    hot_key: Option<HotKeyResults>,
    flash_sale: Option<FlashSaleResults>,
    handovers: handover::Series,
}

impl Measurements {
    /// Discards the measurements but keeps the safety violations.
    fn reset_timings(&mut self) {
        for series in [&mut self.uncontended, &mut self.contended] {
            let checkers = std::mem::take(&mut series.checkers);
            *series = Series { faults: series.faults, checkers, ..Series::default() };
        }
        self.handovers.reset_timings();
    }
}

/// The totals and per-round samples of one workload.
#[derive(Default)]
struct Series {
    total: Option<Round>,
    faults: Violations,
    checkers: ExclusionCheckers,
    rates: Vec<f64>,
    costs: Vec<f64>,
    cpu_time: CpuTime,
}

impl Series {
    /// `cycle` and `baseline` are durations in nanoseconds.
    fn add(&mut self, round: Round, cycle: f64, baseline: f64, cpu_time: CpuTime) {
        self.cpu_time += cpu_time;
        self.faults += round.faults.into();
        self.rates.push(round.rate());
        self.costs.push(cycle / baseline);
        match &mut self.total {
            Some(total) => *total += &round,
            none => *none = Some(round),
        }
    }
}

/// Runs the selected workloads on all candidates.
pub(super) async fn run(args: &CompareArgs, candidates: &[Candidate]) -> Result<Report, Exit> {
    let selected = |kind| args.workload.contains(&kind);
    let rounds =
        u32::try_from(args.duration.as_millis() / ROUND_DURATION.as_millis()).unwrap_or(u32::MAX);
    let rounds = rounds.max(MIN_ROUNDS);
    let time = args.duration / rounds;
    let mut records: Vec<Measurements> =
        candidates.iter().map(|_| Measurements::default()).collect();
    let repeated = args.workload.iter().any(|kind| {
        !matches!(kind, WorkloadKind::HotKey | WorkloadKind::FlashSale | WorkloadKind::Crash)
    });
    let last_round = if repeated { rounds } else { 0 };
    // `hot-key` takes about a quarter of the time of the other workloads' rounds.
    let hot_key_steps = if selected(WorkloadKind::HotKey) { u64::from(rounds / 4) } else { 0 };
    let sale_steps = if selected(WorkloadKind::FlashSale) { u64::from(rounds / 2) } else { 0 };
    let steps = u64::from(last_round) + 1 + hot_key_steps + sale_steps;
    let progress = progress_bar(steps * candidates.len() as u64);
    // Round 0 is a warm-up, which opens connections and fills caches.
    for round in 0..=last_round {
        for turn in 0..candidates.len() {
            let index = (turn + round as usize) % candidates.len();
            progress.set_message(escaped(&candidates[index].name));
            let result = run_round(args, &candidates[index], time, &mut records[index]).await;
            result.map_err(|error| Exit::from(error).context(&candidates[index].name))?;
            progress.inc(1);
        }
        if round == 0 {
            records.iter_mut().for_each(Measurements::reset_timings);
        }
    }
    if selected(WorkloadKind::HotKey) {
        for (candidate, record) in candidates.iter().zip(&mut records) {
            progress.set_message(escaped(&candidate.name));
            let results = hot_key::run(&candidate.clients, args.duration).await;
            record.hot_key =
                Some(results.map_err(|error| Exit::from(error).context(&candidate.name))?);
            progress.inc(hot_key_steps);
        }
    }
    progress.set_message("measuring crash recovery");
    let crashes =
        if selected(WorkloadKind::Crash) { crash::run(candidates).await? } else { Vec::new() };

    // This runs last, so that the cleanup of its abandoned claims cannot slow down another workload.
    if selected(WorkloadKind::FlashSale) {
        for (candidate, record) in candidates.iter().zip(&mut records) {
            progress.set_message(escaped(&candidate.name));
            let results = flash_sale::run(&candidate.clients, args.duration).await;
            record.flash_sale =
                Some(results.map_err(|error| Exit::from(error).context(&candidate.name))?);
            progress.inc(sale_steps);
        }
    }
    drop(progress);

    let mut crashes = crashes.into_iter();
    let services = candidates.iter().zip(records).map(|(candidate, record)| Service {
        name: candidate.name.clone(),
        capabilities: candidate.capabilities().into(),
        deployment: None,
        verdict: None,
        workloads: Workloads {
            uncontended: summarize(record.uncontended),
            contended: summarize(record.contended),
            hot_key: record.hot_key,
            flash_sale: record.flash_sale,
            handover: record.handovers.report(),
            crash: crashes.next(),
        },
        injected_faults: Vec::new(),
    });
    Ok(Report::new(args, rounds, services.collect()))
}

/// Creates a progress bar, which is drawn only if stderr is a terminal. It has no ticker thread, so
/// it never redraws during a measurement.
pub(super) fn progress_bar(steps: u64) -> ProgressBar {
    stderr::flush();
    let style = ProgressStyle::with_template("{bar:30} {percent:>3}%  ETA {eta}  {wide_msg}")
        .unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::new(steps).with_style(style).with_finish(ProgressFinish::AndClear)
}

async fn run_round(
    args: &CompareArgs,
    candidate: &Candidate,
    time: Duration,
    record: &mut Measurements,
) -> crate::Result<()> {
    let clients = &candidate.clients;
    let tasks = usize::from(args.tasks);
    for kind in &args.workload {
        match kind {
            WorkloadKind::Uncontended => {
                let workload = Workload::Uncontended { tasks };
                let before = baseline_nanos(candidate, tasks, time / 3).await?;
                let cpu_time = CpuTime::now();
                let round =
                    workload.on_lock(&clients[..1], time, &mut record.uncontended.checkers).await?;
                let cpu_time = CpuTime::now() - cpu_time;
                let after = baseline_nanos(candidate, tasks, time / 3).await?;
                // The median is less sensitive to background load than the throughput.
                let cycle = round.cycle();
                record.uncontended.add(round, cycle, (before + after) / 2.0, cpu_time);
            }
            WorkloadKind::Contended => {
                let workload = Workload::Contended { tasks };
                let before = baseline_nanos(candidate, 1, time / 3).await?;
                let cpu_time = CpuTime::now();
                let round = workload.on_lock(clients, time, &mut record.contended.checkers).await?;
                let cpu_time = CpuTime::now() - cpu_time;
                let after = baseline_nanos(candidate, 1, time / 3).await?;
                // Use the throughput: if one client keeps winning, the median hides the other
                // clients' waits.
                let cycle = 1e9 / round.rate();
                record.contended.add(round, cycle, (before + after) / 2.0, cpu_time);
            }
            WorkloadKind::Handover => {
                record.handovers.round_with_operation_counts(clients, time).await?;
            }
            WorkloadKind::HotKey | WorkloadKind::FlashSale | WorkloadKind::Crash => {}
        }
    }
    Ok(())
}

/// Returns the duration in nanoseconds of the baseline operation (the store's raw lock and unlock
/// commands) with `tasks` concurrent tasks. It is measured before and after each workload, so that
/// a change in machine load affects both sides of the cost ratio.
async fn baseline_nanos(candidate: &Candidate, tasks: usize, time: Duration) -> crate::Result<f64> {
    let client = candidate.clients[0].clone();
    let cycles = Workload::Uncontended { tasks }
        .on_baseline(time, move |_, key| Baseline::of(&client, &key));
    match tokio::time::timeout(time + BASELINE_TIMEOUT, cycles).await {
        Ok(round) => Ok(round?.cycle()),
        Err(_) => Err(crate::Error::unavailable(format!(
            "the raw lock commands timed out after {BASELINE_TIMEOUT:?}"
        ))),
    }
}

/// Limits the wait for the baseline operation, to which the client's `op_timeout` does not apply.
const BASELINE_TIMEOUT: Duration = Duration::from_secs(10);

fn summarize(series: Series) -> Option<Cycles> {
    let total = series.total?;
    Some(Cycles {
        count: total.cycles.len(),
        per_second: Median::of(series.rates)?.value,
        acquire_us: Percentiles::from_histogram(&total.acquires),
        release_us: Percentiles::from_histogram(&total.releases),
        fairness: lockkit_measure::fairness(&total.shares)?,
        cost: Cost::from_rounds(series.costs, series.cpu_time.stretch())?,
        faults: series.faults,
    })
}
