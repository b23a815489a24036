//! Measures starvation: separate clients compete for one key, and each holds it for a while.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lockkit_core::{DistributedLock, Error, LockExt, Request, Result};
use tokio::task::JoinSet;

use crate::median::fairness;
use crate::witness::{ExclusionChecker, Violations};
use crate::workload::task_failed;

const KEY: &str = "measure:hot";

/// A workload in which every client acquires, holds and releases the same key in a loop.
///
/// Unlike a [`Workload`](crate::Workload), it needs one long run instead of short rounds: the end
/// of a round also ends the wait of a starving client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HotKey {
    /// How long a client holds the key after each grant.
    pub hold: Duration,
    /// The timeout of each acquire. A run must last longer than this to observe timeouts.
    pub timeout: Duration,
}

/// The results of a [`HotKey`] or [`FlashSale`](crate::FlashSale) run.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Contention {
    /// The number of grants that each client received.
    pub shares: Vec<u64>,
    /// The number of acquires that timed out.
    pub timeouts: u64,
    /// The duration of the slowest acquire, including those that timed out.
    pub longest_wait: Duration,
    /// The duration of the measurement.
    pub took: Duration,
    /// The safety violations observed.
    pub faults: Violations,
}

/// One client's part of a [`Contention`].
#[derive(Default)]
struct ClientResults {
    grants: u64,
    timeouts: u64,
    longest_wait: Duration,
    last_timeout: Option<Error>,
}

impl Default for HotKey {
    /// A hold time of 5 ms, and lockkit's default timeout of 5 s.
    fn default() -> Self {
        Self { hold: Duration::from_millis(5), timeout: Duration::from_secs(5) }
    }
}

impl HotKey {
    /// Runs one task per client for about `time`. The clients must share one store.
    ///
    /// # Errors
    /// The first acquire or release error. A timeout is an error only if no client acquired the key
    /// during the whole run.
    ///
    /// # Cancel safety
    /// Cancel-safe: dropping the future aborts the tasks.
    pub async fn run(
        self,
        clients: &[Arc<dyn DistributedLock>],
        time: Duration,
    ) -> Result<Contention> {
        let start = Instant::now();
        let checker = Arc::new(ExclusionChecker::default());
        let mut tasks = JoinSet::new();
        for (index, client) in clients.iter().enumerate() {
            let cycles = self.run_client(Arc::clone(client), Arc::clone(&checker), start + time);
            tasks.spawn(async move { (index, cycles.await) });
        }
        let mut total = Contention { shares: vec![0; clients.len()], ..Contention::default() };
        let mut last_timeout = None;
        while let Some(joined) = tasks.join_next().await {
            let (index, results) = joined.map_err(task_failed)?;
            let results = results?;
            total.shares[index] = results.grants;
            total.timeouts += results.timeouts;
            total.longest_wait = total.longest_wait.max(results.longest_wait);
            last_timeout = results.last_timeout.or(last_timeout);
        }
        match last_timeout {
            Some(error) if total.grants() == 0 => Err(error),
            _ => Ok(Contention { took: start.elapsed(), faults: checker.faults(), ..total }),
        }
    }

    async fn run_client(
        self,
        client: Arc<dyn DistributedLock>,
        checker: Arc<ExclusionChecker>,
        deadline: Instant,
    ) -> Result<ClientResults> {
        let mut results = ClientResults::default();
        loop {
            let start = Instant::now();
            let acquired = client.acquire(Request::new(KEY).timeout(self.timeout)).await;
            results.longest_wait = results.longest_wait.max(start.elapsed());
            match acquired {
                Ok(guard) => {
                    checker.enter(guard.fence());
                    hold_for(self.hold).await?;
                    checker.leave();
                    guard.release().await?;
                    results.grants += 1;
                }
                Err(error) if error.is_not_acquired() => {
                    results.timeouts += 1;
                    results.last_timeout = Some(error);
                }
                Err(error) => return Err(error),
            }
            if Instant::now() >= deadline {
                return Ok(results);
            }
        }
    }
}

/// Sleeps on a thread, because tokio's timers would round `time` up to their next millisecond tick.
pub(crate) async fn hold_for(time: Duration) -> Result<()> {
    tokio::task::spawn_blocking(move || std::thread::sleep(time)).await.map_err(task_failed)
}

impl Contention {
    /// Returns the number of grants to all clients.
    pub fn grants(&self) -> u64 {
        self.shares.iter().sum()
    }

    /// Returns the total throughput, in grants per second.
    pub fn rate(&self) -> f64 {
        self.grants() as f64 / self.took.as_secs_f64()
    }

    /// Returns [Jain's index](fairness) of the grants, or 0 if there were none.
    pub fn fairness(&self) -> f64 {
        fairness(&self.shares).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use lockkit_core::Memory;

    use super::*;

    const TIME: Duration = Duration::from_millis(300);
    const IMPATIENT: HotKey =
        HotKey { hold: Duration::from_millis(5), timeout: Duration::from_millis(50) };

    #[tokio::test]
    async fn every_client_of_a_correct_lock_gets_grants() {
        let store = Memory::new();
        let clients = [(); 3].map(|()| Arc::new(store.another_client()) as _);
        let results = HotKey::default().run(&clients, TIME).await.unwrap();
        assert_eq!((results.timeouts, results.faults), (0, Violations::default()));
        assert!(results.shares.iter().all(|share| *share > 0), "{results:?}");
        assert!(results.rate() <= 200.0, "the key was not held for 5 ms: {results:?}");
    }

    /// The second client starves because it uses another store, where the key is always held.
    #[tokio::test]
    async fn reports_a_starving_client() {
        let clients = [(); 2].map(|()| Arc::new(Memory::new()) as Arc<dyn DistributedLock>);
        let _guard = clients[1].acquire(KEY).await.unwrap();
        let results = IMPATIENT.run(&clients, TIME).await.unwrap();
        assert_eq!((results.shares[1], results.fairness()), (0, 0.5));
        assert!(results.timeouts > 0 && results.longest_wait >= IMPATIENT.timeout, "{results:?}");
    }

    #[tokio::test]
    async fn a_run_without_grants_fails() {
        let client: Arc<dyn DistributedLock> = Arc::new(Memory::new());
        let _guard = client.acquire(KEY).await.unwrap();
        assert!(IMPATIENT.run(&[client], TIME).await.unwrap_err().is_not_acquired());
    }

    /// Two independent stores simulate a lock that provides no mutual exclusion.
    #[tokio::test]
    async fn detects_missing_mutual_exclusion() {
        let clients = [(); 2].map(|()| Arc::new(Memory::new()) as _);
        let results = HotKey::default().run(&clients, TIME).await.unwrap();
        assert!(results.faults.overlaps > 0, "{results:?}");
    }
}
