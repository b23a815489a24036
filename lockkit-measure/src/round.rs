//! The measurements of one benchmark round.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use lockkit_core::{Error, Result};

use crate::witness::Violations;

/// Upper bound of the histograms, well above the acquire timeout.
const MAX_LATENCY: Duration = Duration::from_secs(120);

/// Creates a latency histogram in nanoseconds, with three significant digits.
fn histogram() -> Result<Histogram<u64>> {
    Histogram::new_with_max(nanos(MAX_LATENCY), 3)
        .map_err(|error| Error::configuration("failed to create a histogram").with_source(error))
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// The latency histograms of one task in one round.
#[derive(Debug, Clone)]
pub(crate) struct TaskLatencies {
    acquires: Histogram<u64>,
    releases: Histogram<u64>,
    cycles: Histogram<u64>,
}

impl TaskLatencies {
    /// Creates empty histograms.
    ///
    /// # Errors
    /// Fails only if the built-in histogram bounds are invalid, which would be a bug.
    pub(crate) fn new() -> Result<Self> {
        Ok(Self { acquires: histogram()?, releases: histogram()?, cycles: histogram()? })
    }

    /// Records a cycle that has just ended. The acquire began at `start` and returned at `held`;
    /// the release began at `release`.
    pub(crate) fn record(&mut self, start: Instant, held: Instant, release: Instant) {
        let end = Instant::now();
        self.acquires.saturating_record(nanos(held - start));
        self.releases.saturating_record(nanos(end - release));
        self.cycles.saturating_record(nanos(end - start));
    }
}

/// The combined measurements of all tasks in one round.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Round {
    /// How long each acquire took, in nanoseconds.
    pub acquires: Histogram<u64>,
    /// How long each release took, in nanoseconds.
    pub releases: Histogram<u64>,
    /// How long each cycle (acquire, hold and release) took, in nanoseconds.
    pub cycles: Histogram<u64>,
    /// The number of cycles that each task completed.
    pub shares: Vec<u64>,
    /// The duration of the round.
    pub took: Duration,
    /// The safety violations observed.
    pub faults: Violations,
}

impl Round {
    /// Merges the per-task measurements of a round whose duration was `took`.
    ///
    /// # Errors
    /// Fails only if the built-in histogram bounds are invalid, which would be a bug.
    pub(crate) fn new(
        tallies: &[TaskLatencies],
        took: Duration,
        faults: Violations,
    ) -> Result<Self> {
        let mut acquires = histogram()?;
        let mut releases = histogram()?;
        let mut cycles = histogram()?;
        for tally in tallies {
            acquires += &tally.acquires;
            releases += &tally.releases;
            cycles += &tally.cycles;
        }
        let shares = tallies.iter().map(|tally| tally.cycles.len()).collect();
        Ok(Self { acquires, releases, cycles, shares, took, faults })
    }

    /// Returns the total throughput, in cycles per second.
    pub fn rate(&self) -> f64 {
        self.cycles.len() as f64 / self.took.as_secs_f64()
    }

    /// Returns the median cycle latency, in nanoseconds.
    pub fn cycle(&self) -> f64 {
        self.cycles.value_at_quantile(0.5) as f64
    }
}

/// Merges another round of the same workload.
impl std::ops::AddAssign<&Self> for Round {
    fn add_assign(&mut self, other: &Self) {
        self.acquires += &other.acquires;
        self.releases += &other.releases;
        self.cycles += &other.cycles;
        self.took += other.took;
        self.faults += other.faults;
        for (share, other) in self.shares.iter_mut().zip(&other.shares) {
            *share += other;
        }
    }
}
