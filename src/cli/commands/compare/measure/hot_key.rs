//! The `hot-key` workload: measures whether clients starve while they compete for one key.

use std::time::Duration;

use lockkit_measure::HotKey;

use crate::cli::commands::compare::report::HotKeyResults;
use crate::cli::store::LockClient;

/// Keeps the ordinary waits of a short run from counting as timeouts.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn run(clients: &[LockClient], time: Duration) -> crate::Result<HotKeyResults> {
    let default = HotKey::default();
    // An acquire cannot reach a timeout that is longer than the run.
    let workload = HotKey { timeout: (time / 2).clamp(MIN_TIMEOUT, default.timeout), ..default };
    let results = workload.run(clients, time).await?;
    Ok(HotKeyResults {
        hold_ms: workload.hold.as_millis() as u64,
        timeout_ms: workload.timeout.as_millis() as u64,
        count: results.grants(),
        per_second: results.rate(),
        longest_wait_us: results.longest_wait.as_micros() as u64,
        timeouts: results.timeouts,
        fairness: results.fairness(),
        faults: results.faults.into(),
    })
}
