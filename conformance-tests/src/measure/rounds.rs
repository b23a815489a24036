//! Alternates baseline and backend rounds.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::DistributedLock;
use lockkit_measure::{ExclusionCheckers, Round, Violations, Workload};

use super::baseline::{Baseline, on_baseline, open};
use super::report::ReportRow;

/// The recommended number of rounds.
pub const ROUNDS: usize = 15;

/// Runs `workload` alternately on `baseline` and `lock`.
///
/// Each side runs `rounds` rounds (at least seven) of about `time`. The order is swapped every
/// round to avoid bias.
///
/// # Panics
/// If a lock operation fails or a safety violation is detected.
///
/// # Cancel safety
/// Not cancel-safe: the baseline may leave keys locked.
pub async fn compare(
    workload: Workload,
    baseline: &Arc<dyn Baseline>,
    lock: &Arc<dyn DistributedLock>,
    rounds: usize,
    time: Duration,
) -> ReportRow {
    // Warm up connections and caches before measuring.
    let clients = open(workload, baseline).await;
    let lock = std::slice::from_ref(lock);
    on_baseline(workload, &clients, time / 4).await;
    on_lock(workload, lock, time / 4).await;
    let (mut baseline_rounds, mut lock_rounds): (Vec<Round>, Vec<Round>) = Default::default();
    for round in 0..rounds.max(7) {
        if round % 2 == 0 {
            baseline_rounds.push(on_baseline(workload, &clients, time).await);
            lock_rounds.push(on_lock(workload, lock, time).await);
        } else {
            lock_rounds.push(on_lock(workload, lock, time).await);
            baseline_rounds.push(on_baseline(workload, &clients, time).await);
        }
    }
    ReportRow::new(workload, &baseline_rounds, &lock_rounds)
}

async fn on_lock(workload: Workload, lock: &[Arc<dyn DistributedLock>], time: Duration) -> Round {
    let round = workload.on_lock(lock, time, &mut ExclusionCheckers::default()).await;
    let round = round.expect("backend round failed");
    assert_eq!(round.faults, Violations::default(), "safety violation during the benchmark");
    round
}
