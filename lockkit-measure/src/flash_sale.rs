//! Measures a key under open-loop traffic: requests keep arriving, however long earlier ones wait.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lockkit_core::{DistributedLock, Error, LockExt, Request, Result};
use tokio::task::JoinSet;

use crate::hot_key::{Contention, hold_for};
use crate::witness::ExclusionChecker;
use crate::workload::task_failed;

/// Bounds the memory of a run, and the length of the queue in the store.
const MAX_PENDING: usize = 10_000;

/// A workload in which requests for one key arrive at random times, and give up at a timeout.
///
/// The clients of a [`HotKey`](crate::HotKey) wait for a grant before their next request, so their
/// queue stays short. Here it grows until its oldest waiters are about to time out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct FlashSale {
    /// The mean number of requests per second, over all clients.
    pub rate: u32,
    /// How long a caller holds the key after its grant.
    pub hold: Duration,
    /// The timeout of each acquire.
    pub timeout: Duration,
    /// How long requests arrive before the measurement starts. The queue needs longer than
    /// `timeout` to fill: twice as long if `rate` is twice the key's capacity.
    pub warm_up: Duration,
    /// The seed of the arrival times.
    pub seed: u64,
}

impl Default for FlashSale {
    /// 150 requests per second, with a hold time of 2 ms, a timeout of 2 s and a warm-up of 4 s.
    fn default() -> Self {
        Self {
            rate: 150,
            hold: Duration::from_millis(2),
            timeout: Duration::from_secs(2),
            warm_up: Duration::from_secs(4),
            seed: 0,
        }
    }
}

impl FlashSale {
    /// Returns the arrival time of each request, from the start of the warm-up. The times form a
    /// Poisson process, which is endless unless `rate` is 0.
    pub fn arrivals(self) -> impl Iterator<Item = Duration> {
        let mut rng = fastrand::Rng::with_seed(self.seed);
        let mut seconds = 0.0;

        std::iter::from_fn(move || {
            seconds -= (1.0 - rng.f64()).ln() / f64::from(self.rate);
            Duration::try_from_secs_f64(seconds).ok()
        })
    }

    /// Sends `request` through the `clients` in turn, during the warm-up and then for `time`, and
    /// waits for the last callers. The clients must share one store. A request is not sent while
    /// 10,000 others are pending.
    ///
    /// The results cover the acquires that returned during `time`, and any retryable error counts
    /// as a timeout. The safety violations cover the whole run. They are meaningful only if
    /// `request` allows a single holder.
    ///
    /// # Errors
    /// - [`Error::Configuration`] if there is no client, or `rate` or `time` is zero.
    /// - The first acquire or release error that is not retryable.
    /// - The last acquire error, if the key was never granted, not even during the warm-up.
    ///
    /// # Cancel safety
    /// Cancel-safe: dropping the future aborts the callers.
    pub async fn run(
        self,
        clients: &[Arc<dyn DistributedLock>],
        request: Request,
        time: Duration,
    ) -> Result<Contention> {
        if clients.is_empty() || self.rate == 0 || time.is_zero() {
            return Err(Error::configuration("a flash sale needs a client, a rate and a duration"));
        }

        let end = self.warm_up.saturating_add(time);
        let mut totals = Totals::new(clients.len(), self.warm_up..end);
        let mut callers = JoinSet::new();
        let sale = Arc::new(Sale {
            request: request.timeout(self.timeout),
            hold: self.hold,
            checker: ExclusionChecker::default(),
            start: Instant::now(),
        });

        for (arrival, (index, client)) in self.arrivals().zip(clients.iter().enumerate().cycle()) {
            let now = sale.start.elapsed();
            if arrival.max(now) >= end {
                break;
            }
            if arrival > now {
                tokio::time::sleep(arrival - now).await;
            } else {
                tokio::task::yield_now().await;
            }

            while let Some(joined) = callers.try_join_next() {
                totals.add(joined.map_err(task_failed)??);
            }
            if callers.len() < MAX_PENDING {
                callers.spawn(Arc::clone(&sale).call(index, Arc::clone(client)));
            }
        }

        while let Some(joined) = callers.join_next().await {
            totals.add(joined.map_err(task_failed)??);
        }
        match totals.last_error {
            Some(error) if !totals.was_granted => Err(error),
            _ => Ok(Contention { took: time, faults: sale.checker.faults(), ..totals.results }),
        }
    }
}

/// What the callers of one run share.
struct Sale {
    request: Request,
    hold: Duration,
    checker: ExclusionChecker,
    start: Instant,
}

/// The outcome of one acquire. Its times are relative to the start of the run.
struct Call {
    client: usize,
    started: Duration,
    returned: Duration,
    error: Option<Error>,
}

impl Sale {
    async fn call(self: Arc<Self>, client: usize, lock: Arc<dyn DistributedLock>) -> Result<Call> {
        let started = self.start.elapsed();
        let acquired = lock.acquire(self.request.clone()).await;
        let call = Call { client, started, returned: self.start.elapsed(), error: None };
        let guard = match acquired {
            Ok(guard) => guard,
            Err(error) if error.is_retryable() => return Ok(Call { error: Some(error), ..call }),
            Err(error) => return Err(error),
        };

        self.checker.enter(guard.fence());
        hold_for(self.hold).await?;
        self.checker.leave();

        match guard.release().await {
            Err(error) if !error.is_retryable() => Err(error),
            // A release that outlasts `op_timeout` completes in the background.
            _ => Ok(call),
        }
    }
}

/// The sum of the calls that have ended.
struct Totals {
    measured: Range<Duration>,
    results: Contention,
    was_granted: bool,
    last_error: Option<Error>,
}

impl Totals {
    fn new(clients: usize, measured: Range<Duration>) -> Self {
        let results = Contention { shares: vec![0; clients], ..Contention::default() };
        Self { measured, results, was_granted: false, last_error: None }
    }

    fn add(&mut self, call: Call) {
        if self.measured.contains(&call.returned) {
            let wait = call.returned.saturating_sub(call.started);
            self.results.longest_wait = self.results.longest_wait.max(wait);
            match call.error {
                Some(_) => self.results.timeouts += 1,
                None => self.results.shares[call.client] += 1,
            }
        }

        match call.error {
            Some(error) => self.last_error = Some(error),
            None => self.was_granted = true,
        }
    }
}

#[cfg(test)]
mod tests {
    use lockkit_core::Memory;

    use super::*;
    use crate::Violations;

    const KEY: &str = "sale";
    const TIME: Duration = Duration::from_millis(500);

    /// Asks for four times the capacity of the key.
    const SALE: FlashSale = FlashSale {
        rate: 200,
        hold: Duration::from_millis(20),
        timeout: Duration::from_millis(100),
        warm_up: Duration::from_millis(200),
        seed: 1,
    };

    fn separate_stores<const N: usize>() -> [Arc<dyn DistributedLock>; N] {
        [(); N].map(|()| Arc::new(Memory::new()) as _)
    }

    #[test]
    fn arrivals_follow_the_seed_and_the_rate() {
        let first_minute = |sale: FlashSale| -> Vec<_> {
            sale.arrivals().take_while(|at| at.as_secs() < 60).collect()
        };
        let arrivals = first_minute(SALE);

        assert!(arrivals.is_sorted());
        assert!((11_500..12_500).contains(&arrivals.len()), "{}", arrivals.len());
        assert_eq!(arrivals, first_minute(SALE));
        assert_ne!(arrivals, first_minute(FlashSale { seed: 2, ..SALE }));
        assert!(first_minute(FlashSale { rate: 0, ..SALE }).is_empty());
    }

    #[tokio::test]
    async fn excess_requests_time_out_and_the_warm_up_does_not_count() {
        let store = Memory::new();
        let clients = [(); 2].map(|()| Arc::new(store.another_client()) as _);
        let results = SALE.run(&clients, Request::new(KEY), TIME).await.unwrap();

        assert_eq!(results.faults, Violations::default());
        assert!((1..=25).contains(&results.grants()), "{results:?}");
        assert!(results.timeouts > 0, "{results:?}");
    }

    #[tokio::test]
    async fn reports_a_starving_client() {
        let clients = separate_stores::<2>();
        let _guard = clients[1].acquire(KEY).await.unwrap();
        let results = SALE.run(&clients, Request::new(KEY), TIME).await.unwrap();

        assert!(results.shares[0] > 0 && results.shares[1] == 0, "{results:?}");
    }

    #[tokio::test]
    async fn grants_that_end_with_the_warm_up_give_a_rate_of_zero() {
        let request = Request::new(KEY).min_hold(Duration::from_secs(60));
        let sale = FlashSale { warm_up: Duration::from_secs(1), ..SALE };
        let results = sale.run(&separate_stores::<1>(), request, TIME).await.unwrap();

        assert_eq!(results.rate(), 0.0);
    }

    #[tokio::test]
    async fn a_run_without_grants_fails() {
        let clients = separate_stores::<1>();
        let _guard = clients[0].acquire(KEY).await.unwrap();

        assert!(SALE.run(&clients, Request::new(KEY), TIME).await.unwrap_err().is_not_acquired());
    }

    #[tokio::test]
    async fn detects_missing_mutual_exclusion() {
        let results = SALE.run(&separate_stores::<2>(), Request::new(KEY), TIME).await.unwrap();

        assert!(results.faults.overlaps > 0, "{results:?}");
    }

    #[tokio::test]
    async fn refuses_a_run_that_cannot_measure_anything() {
        let clients = separate_stores::<1>();
        for (count, rate, time) in [(0, 1, TIME), (1, 0, TIME), (1, 1, Duration::ZERO)] {
            let sale = FlashSale { rate, ..SALE };
            let result = sale.run(&clients[..count], Request::new(KEY), time).await;
            assert!(matches!(result, Err(Error::Configuration(_))), "{result:?}");
        }
    }
}
