//! The JSON report, which is also read back as a baseline. `lockkit help compare` describes it.
//!
//! Do not rename or change fields while `format` is 1. New fields may be added.

use std::time::SystemTime;

use lockkit_measure::{Histogram, Median};
use serde::{Deserialize, Serialize};

use super::args::CompareArgs;
use super::deployment::Deployment;
use super::fault_report::{Observed, Trial};
use crate::cli::commands::doctor::Verdict;
use crate::cli::output::capabilities::CapabilityReport;

pub(super) const FORMAT: u32 = 1;

/// A report from the first release, which all later versions must be able to read.
#[cfg(test)]
pub(super) const GOLDEN: &str = include_str!("golden.json");

/// The results of one run.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) format: u32,
    pub(super) lockkit: String,
    pub(super) at: String,
    pub(super) processors: usize,
    pub(super) tasks: u16,
    pub(super) rounds: u32,
    pub(super) duration_ms: u128,
    pub(super) services: Vec<Service>,
}

/// The results for one store.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Service {
    pub(super) name: String,
    pub(super) capabilities: CapabilityReport,
    /// Missing in older reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) deployment: Option<Deployment>,
    /// Missing in older reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) verdict: Option<Verdict>,
    pub(super) workloads: Workloads,
    /// Missing if no fault was selected, and in older reports.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) injected_faults: Vec<Trial>,
}

/// The results by workload, or `None` for a workload that was not selected.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Workloads {
    pub(super) uncontended: Option<Cycles>,
    pub(super) contended: Option<Cycles>,
    /// Missing if the workload was not selected, and in older reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) hot_key: Option<HotKeyResults>,
    /// Missing if the workload was not selected, and in older reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) flash_sale: Option<FlashSaleResults>,
    pub(super) handover: Option<Handovers>,
    pub(super) crash: Option<Crashes>,
}

/// The results of the `uncontended` or `contended` workload.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Cycles {
    pub(super) count: u64,
    pub(super) per_second: f64,
    pub(super) acquire_us: Percentiles,
    pub(super) release_us: Percentiles,
    pub(super) fairness: f64,
    pub(super) cost: Cost,
    pub(super) faults: Violations,
}

/// The results of the `hot-key` workload.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct HotKeyResults {
    pub(super) hold_ms: u64,
    pub(super) timeout_ms: u64,
    pub(super) count: u64,
    pub(super) per_second: f64,
    pub(super) longest_wait_us: u64,
    pub(super) timeouts: u64,
    pub(super) fairness: f64,
    pub(super) faults: Violations,
}

/// The results of the `flash-sale` workload. Only `faults` includes the time in which the queue fills.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct FlashSaleResults {
    pub(super) requests_per_second: u32,
    pub(super) hold_ms: u64,
    pub(super) timeout_ms: u64,
    pub(super) count: u64,
    pub(super) per_second: f64,
    pub(super) timeouts: u64,
    pub(super) fairness: f64,
    /// The number of grants to each client.
    pub(super) shares: Vec<u64>,
    pub(super) faults: Violations,
}

/// The results of the `handover` workload.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Handovers {
    pub(super) count: usize,
    pub(super) time_us: Percentiles,
    /// Missing if the servers have no operation counter, and in older reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) work: Option<ServerWork>,
    pub(super) faults: Violations,
}

/// The server operations per hand-over: `each` is the amount, and `what` is its unit.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ServerWork {
    pub(super) each: f64,
    pub(super) what: String,
}

/// The results of the `crash` workload. `free_after_ms` is sorted.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Crashes {
    pub(super) ttl_ms: u64,
    pub(super) free_after_ms: Vec<u64>,
    pub(super) faults: Violations,
}

/// Latency percentiles in microseconds, or `None` if there are too few samples.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Percentiles {
    pub(super) p50: f64,
    pub(super) p99: Option<f64>,
    pub(super) p999: Option<f64>,
}

/// The duration of an acquire-and-release cycle divided by that of the store's raw lock and unlock
/// commands. `ratio` is the median over the rounds, and `noise` is two standard errors of that
/// median.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Cost {
    pub(super) ratio: f64,
    pub(super) noise: f64,
    /// The slowdown caused by waiting for a CPU. Only measured on Linux; missing in older reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) stretch: Option<f64>,
}

/// The number of safety violations of each kind.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Violations {
    pub(super) two_holders: u64,
    pub(super) fences_out_of_order: u64,
}

impl Report {
    pub(super) fn new(args: &CompareArgs, rounds: u32, services: Vec<Service>) -> Self {
        Self {
            format: FORMAT,
            lockkit: env!("CARGO_PKG_VERSION").to_owned(),
            at: humantime::format_rfc3339_seconds(SystemTime::now()).to_string(),
            processors: std::thread::available_parallelism().map_or(1, usize::from),
            tasks: args.tasks,
            rounds,
            duration_ms: args.duration.as_millis(),
            services,
        }
    }

    pub(super) fn service(&self, name: &str) -> Option<&Service> {
        self.services.iter().find(|service| service.name == name)
    }

    /// Whether the run observed no safety violation.
    pub(super) fn is_safe(&self) -> bool {
        self.services.iter().all(Service::is_safe)
    }
}

impl Service {
    /// Whether neither a workload nor a fault contradicted what the backend declares.
    pub(super) fn is_safe(&self) -> bool {
        !self.violations().any() && self.tested_faults().all(|(_, observed)| !observed.violation)
    }

    pub(super) fn trial(&self, fault: &str) -> Option<&Trial> {
        self.injected_faults.iter().find(|trial| trial.fault == fault)
    }

    /// The name and observations of each fault that was tested.
    pub(super) fn tested_faults(&self) -> impl Iterator<Item = (&str, &Observed)> {
        self.injected_faults.iter().filter_map(|trial| Some((&*trial.fault, trial.observed()?)))
    }

    /// The measured grants that were checked for a second holder while other clients competed.
    pub(super) fn contended_grants(&self) -> u64 {
        let Workloads { contended, hot_key, flash_sale, crash, .. } = &self.workloads;
        contended.as_ref().map_or(0, |cycles| cycles.count)
            + hot_key.as_ref().map_or(0, |results| results.count)
            + flash_sale.as_ref().map_or(0, |results| results.count)
            + crash.as_ref().map_or(0, |crashes| crashes.free_after_ms.len() as u64)
    }

    /// The measured grants of all workloads.
    pub(super) fn grants(&self) -> u64 {
        let Workloads { uncontended, handover, .. } = &self.workloads;
        self.contended_grants()
            + uncontended.as_ref().map_or(0, |cycles| cycles.count)
            + handover.as_ref().map_or(0, |handovers| handovers.count as u64)
    }

    /// The safety violations of all workloads.
    pub(super) fn violations(&self) -> Violations {
        let Workloads { uncontended, contended, hot_key, flash_sale, handover, crash } =
            &self.workloads;
        let mut total = Violations::default();
        for faults in [
            uncontended.as_ref().map(|cycles| cycles.faults),
            contended.as_ref().map(|cycles| cycles.faults),
            hot_key.as_ref().map(|results| results.faults),
            flash_sale.as_ref().map(|results| results.faults),
            handover.as_ref().map(|handovers| handovers.faults),
            crash.as_ref().map(|crashes| crashes.faults),
        ] {
            total += faults.unwrap_or_default();
        }
        total
    }
}

impl Percentiles {
    /// `histogram` contains nanoseconds.
    pub(super) fn from_histogram(histogram: &Histogram<u64>) -> Self {
        let count = usize::try_from(histogram.len()).unwrap_or(usize::MAX);
        Self::from_quantiles(count, |fraction| histogram.value_at_quantile(fraction) as f64 / 1e3)
    }

    /// `micros` must not be empty.
    pub(super) fn from_micros(mut micros: Vec<f64>) -> Self {
        micros.sort_by(f64::total_cmp);
        let last = micros.len().saturating_sub(1);
        Self::from_quantiles(micros.len(), |fraction| {
            let index = (fraction * last as f64).round() as usize;
            micros.get(index).copied().unwrap_or_default()
        })
    }

    fn from_quantiles(count: usize, quantile: impl Fn(f64) -> f64) -> Self {
        let round_to_tenths = |micros: f64| (micros * 10.0).round() / 10.0;
        let if_enough = |min_samples, fraction| {
            (count >= min_samples).then(|| round_to_tenths(quantile(fraction)))
        };
        Self {
            p50: round_to_tenths(quantile(0.5)),
            p99: if_enough(100, 0.99),
            p999: if_enough(1000, 0.999),
        }
    }
}

impl Cost {
    pub(super) fn from_rounds(costs: Vec<f64>, stretch: Option<f64>) -> Option<Self> {
        let Median { value: ratio, margin_of_error: noise } = Median::of(costs)?;
        Some(Self { ratio, noise, stretch })
    }
}

impl Violations {
    pub(super) fn any(self) -> bool {
        self.two_holders + self.fences_out_of_order > 0
    }
}

impl std::ops::AddAssign for Violations {
    fn add_assign(&mut self, other: Self) {
        self.two_holders += other.two_holders;
        self.fences_out_of_order += other.fences_out_of_order;
    }
}

impl From<lockkit_measure::Violations> for Violations {
    fn from(faults: lockkit_measure::Violations) -> Self {
        Self { two_holders: faults.overlaps, fences_out_of_order: faults.disorders }
    }
}
