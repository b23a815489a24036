//! The `handover` workload: measures the time from a release until a waiter acquires the lock.

use std::time::{Duration, Instant};

use crate::{Error, Guard, LockExt, Request};
use lockkit_measure::ExclusionChecker;

use super::server_work::OperationMeter;
use crate::cli::commands::compare::report::{Handovers, Percentiles};
use crate::cli::store::LockClient;

const KEY: &str = "measure:handover";

/// The time for the waiter to subscribe and go to sleep after it has found the key busy.
const RELEASE_DELAY: Duration = Duration::from_millis(10);

/// The hand-over measurements for one store.
#[derive(Default)]
pub(crate) struct Series {
    latencies_us: Vec<f64>,
    checker: ExclusionChecker,
    work: OperationMeter,
}

impl Series {
    /// Passes the lock between two clients for about `time`, and at least once.
    pub(crate) async fn round(
        &mut self,
        clients: &[LockClient],
        time: Duration,
    ) -> crate::Result<()> {
        let deadline = Instant::now() + time;
        let mut guard = clients[0].acquire(request()).await?;
        self.checker.enter(guard.fence());
        for next in clients.iter().take(2).rev().cycle() {
            let waiter = tokio::spawn(wait(next.clone()));
            // On a slow network, an earlier release would let the first attempt succeed, and no
            // notification would be tested. A fair store queues the waiter with that attempt.
            let core = next.core();
            while !core.capabilities().fair && core.waiting() == 0 && !waiter.is_finished() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            tokio::time::sleep(RELEASE_DELAY).await;
            self.checker.leave();
            let start = Instant::now();
            guard.release().await?;
            let task_failed =
                |error| Error::unavailable("the waiter task failed").with_source(error);
            let (next_guard, acquired_at) = waiter.await.map_err(task_failed)??;
            self.checker.enter(next_guard.fence());
            self.latencies_us.push((acquired_at - start).as_secs_f64() * 1e6);
            guard = next_guard;
            if Instant::now() >= deadline {
                break;
            }
        }
        self.checker.leave();
        guard.release().await
    }

    /// Runs a [`round`](Self::round) and records the change in the servers' operation counters.
    pub(super) async fn round_with_operation_counts(
        &mut self,
        clients: &[LockClient],
        time: Duration,
    ) -> crate::Result<()> {
        let start = self.work.begin(&clients[0]).await;
        let before = self.latencies_us.len();
        self.round(clients, time).await?;
        // The initial acquire and the final release add up to one more cycle.
        let grants = self.latencies_us.len() - before + 1;
        self.work.end(&clients[0], start, grants).await;
        Ok(())
    }

    pub(crate) fn shortest(&self) -> Option<Duration> {
        let shortest = self.latencies_us.iter().copied().reduce(f64::min)?;
        Some(Duration::from_secs_f64(shortest / 1e6))
    }

    /// Discards the measurements but keeps the safety violations.
    pub(super) fn reset_timings(&mut self) {
        self.latencies_us.clear();
        self.work.reset();
    }

    pub(super) fn report(self) -> Option<Handovers> {
        let count = self.latencies_us.len();
        let faults = self.checker.faults().into();
        let work = self.work.report();
        (count > 0).then(|| Handovers {
            count,
            time_us: Percentiles::from_micros(self.latencies_us),
            work,
            faults,
        })
    }
}

fn request() -> Request {
    Request::new(KEY).timeout(Duration::from_secs(20))
}

async fn wait(client: LockClient) -> crate::Result<(Guard, Instant)> {
    let guard = client.acquire(request()).await?;
    Ok((guard, Instant::now()))
}
