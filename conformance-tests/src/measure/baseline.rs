//! The baseline: a minimal lock that uses a store's driver directly.

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use lockkit_measure::{Round, TaskLatencies, Workload};
use tokio::sync::Mutex;

/// A benchmark baseline: the minimum requests that any lock on a given store must send.
#[async_trait]
pub trait Baseline: Send + Sync {
    /// Creates the baseline client for one task.
    ///
    /// # Cancel safety
    /// Need not be cancel-safe: the benchmark always runs it to completion.
    async fn open(&self) -> Box<dyn BaselineClient>;
}

/// One task's baseline client. It only acquires and releases, without renewal or events.
#[async_trait]
pub trait BaselineClient: Send {
    /// Tries to acquire `key`. Returns `false` if it is busy.
    ///
    /// # Cancel safety
    /// Need not be cancel-safe: the benchmark always runs it to completion.
    async fn acquire(&mut self, key: &str) -> bool;

    /// Releases `key`.
    ///
    /// # Cancel safety
    /// Need not be cancel-safe: the benchmark always runs it to completion.
    async fn release(&mut self, key: &str);
}

/// The delay before a baseline task retries a busy key.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A task's client, reused across rounds as lockkit reuses its connections. Reconnecting would
/// distort the result: PostgreSQL, for example, starts a process per connection.
pub(super) type TaskClient = Arc<Mutex<Box<dyn BaselineClient>>>;

/// Creates one client per task of `workload`.
pub(super) async fn open(workload: Workload, baseline: &Arc<dyn Baseline>) -> Vec<TaskClient> {
    let mut all = Vec::new();
    for _ in 0..workload.tasks() {
        all.push(Arc::new(Mutex::new(baseline.open().await)));
    }
    all
}

/// Runs one baseline round for about `time`. Panics if the store fails.
pub(super) async fn on_baseline(
    workload: Workload,
    clients: &[TaskClient],
    time: Duration,
) -> Round {
    let work = |task: usize, deadline| {
        let client = Arc::clone(&clients[task]);
        let key = workload.key(task);
        async move {
            let mut tally = TaskLatencies::new()?;
            let mut client = client.lock().await;
            // Runs at least once, because an empty round would report a cost of zero.
            loop {
                let start = Instant::now();
                while !client.acquire(&key).await {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                let held = Instant::now();
                workload.hold().await;
                let release = Instant::now();
                client.release(&key).await;
                tally.record(start, held, release);
                if Instant::now() >= deadline {
                    return Ok(tally);
                }
            }
        }
    };
    workload.run(time, work).await.expect("baseline round failed")
}
