//! Measures the server operations per hand-over, using the servers' own counters.
//!
//! The counters are commands (Redis), log entries (etcd), requests (ZooKeeper), log bytes
//! (PostgreSQL) and statements (MySQL and MariaDB).

use lockkit_core::LockExt;
use lockkit_measure::Median;

use crate::cli::commands::compare::report::ServerWork;
use crate::cli::store::LockClient;

/// Collects one sample per round.
#[derive(Default)]
pub(super) struct OperationMeter {
    unit: Option<&'static str>,
    samples: Vec<f64>,
}

/// The counter at the start of a round.
pub(super) struct RoundStart {
    count: u64,
    /// The operations caused by reading the counter.
    read_overhead: u64,
}

impl OperationMeter {
    /// Reads the counter before a round. The second read measures the overhead of a read.
    pub(super) async fn begin(&mut self, client: &LockClient) -> Option<RoundStart> {
        let before = self.read(client).await?;
        let count = self.read(client).await?;
        Some(RoundStart { count, read_overhead: count.saturating_sub(before) })
    }

    /// Records a sample after a round with `grants` grants.
    pub(super) async fn end(
        &mut self,
        client: &LockClient,
        start: Option<RoundStart>,
        grants: usize,
    ) {
        let Some(start) = start else { return };
        let Some(count) = self.read(client).await else { return };
        let operations = count.saturating_sub(start.count).saturating_sub(start.read_overhead);
        self.samples.push(operations as f64 / grants.max(1) as f64);
    }

    /// Returns the sum of all servers' counters.
    async fn read(&mut self, client: &LockClient) -> Option<u64> {
        let servers = client.administer().servers().await.ok()?;
        let counters: Vec<_> = servers.iter().filter_map(|server| server.work).collect();
        // The two stores of a migration may count different things.
        let is_common = |unit: &&str| counters.iter().all(|work| work.what == *unit);
        self.unit = counters.first().map(|work| work.what).filter(is_common);
        self.unit.map(|_| counters.iter().map(|work| work.done).sum())
    }

    pub(super) fn reset(&mut self) {
        self.samples.clear();
    }

    pub(super) fn report(self) -> Option<ServerWork> {
        let each = Median::of(self.samples)?.value;
        Some(ServerWork { each: (each * 10.0).round() / 10.0, what: self.unit?.to_owned() })
    }
}
