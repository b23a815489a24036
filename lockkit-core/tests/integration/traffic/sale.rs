//! A flash sale: busy clients ask for one key more often than it can be granted, beside a rarely used one.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockkit_core::{DistributedLock, LockExt, Request, Settings};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::store::{Kind, Store};
use crate::common::MS;

pub(super) const ROUND_TRIP: Duration = Duration::from_millis(20);

/// The grants per second on a FIFO store, if each hand-over takes two round trips.
pub(super) const CAPACITY: f64 = 1000.0 / 43.0;

const HOLD: Duration = Duration::from_millis(3);
const WARM_UP: Duration = Duration::from_secs(6);
const END: Duration = Duration::from_secs(34);

/// The requests per second of the rarely used client.
const QUIET_RATE: f64 = 0.7;

#[derive(Debug, Clone, Copy)]
pub(super) struct Sale {
    pub(super) kind: Kind,
    pub(super) instances: usize,
    pub(super) rate: f64,
    pub(super) timeout: Duration,
    pub(super) ttl: Duration,
    /// Whether each request has its own label, so that no two can share a claim.
    pub(super) has_labels: bool,
}

/// What happened after the warm-up.
#[derive(Debug)]
pub(super) struct Outcome {
    /// Grants per second.
    pub(super) rate: f64,
    /// The share of the rarely used client's calls that succeeded.
    pub(super) quiet_share: f64,
    pub(super) longest_queue: usize,
}

#[derive(Debug, Default)]
struct Resource {
    is_in_use: bool,
    last_fence: Option<u64>,
}

impl Resource {
    fn enter(&mut self, fence: Option<u64>) {
        assert!(!self.is_in_use, "two holders");
        assert!(fence > self.last_fence, "a fencing token is out of order");
        *self = Self { is_in_use: true, last_fence: fence };
    }
}

impl Sale {
    pub(super) fn new(instances: usize, timeout: u64) -> Self {
        Self {
            kind: Kind::Fifo,
            instances,
            rate: 150.0,
            timeout: MS(timeout),
            ttl: MS(30_000),
            has_labels: false,
        }
    }

    pub(super) async fn run(self) -> Outcome {
        fastrand::seed(1);
        let store = Store::new(self.kind, ROUND_TRIP);
        let start = Instant::now();
        let resource = Arc::default();
        let shop = |rate, seed| {
            self.shop(store.client(Settings::default()), Arc::clone(&resource), rate, seed, start)
        };
        let quiet = tokio::spawn(shop(QUIET_RATE, 0));
        let busy: JoinSet<_> = (1..=self.instances)
            .map(|n| shop(self.rate / self.instances as f64, n as u64))
            .collect();

        sleep(WARM_UP).await;
        let mut longest_queue = 0;
        while start.elapsed() < END {
            longest_queue = longest_queue.max(store.entries());
            sleep(MS(100)).await;
        }

        let quiet = quiet.await.unwrap();
        let busy = busy.join_all().await;
        let grants = busy.iter().flatten().chain(&quiet).filter_map(|(_, granted)| *granted);
        let grants = grants.filter(|at| (WARM_UP..END).contains(at)).count();
        let counted: Vec<_> = quiet.iter().filter(|(arrived, _)| *arrived >= WARM_UP).collect();
        let served = counted.iter().filter(|(_, granted)| granted.is_some()).count();
        Outcome {
            rate: grants as f64 / (END - WARM_UP).as_secs_f64(),
            quiet_share: served as f64 / counted.len() as f64,
            longest_queue,
        }
    }

    /// Returns the time of each call, and that of its grant.
    async fn shop(
        self,
        client: Arc<dyn DistributedLock>,
        resource: Arc<Mutex<Resource>>,
        rate: f64,
        seed: u64,
        start: Instant,
    ) -> Vec<(Duration, Option<Duration>)> {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut calls = JoinSet::new();
        let mut at = Duration::ZERO;
        loop {
            at += Duration::from_secs_f64(-(1.0 - random.f64()).ln() / rate);
            if at >= END {
                return calls.join_all().await;
            }
            sleep_until(start + at).await;
            let label = if self.has_labels { calls.len() } else { 0 }.to_string();
            let request = Request::new("k").timeout(self.timeout).ttl(self.ttl);
            let acquire = client.acquire(request.label(label));
            let resource = Arc::clone(&resource);
            calls.spawn(async move {
                let Ok(guard) = acquire.await else { return (at, None) };
                let granted = start.elapsed();
                resource.lock().unwrap().enter(guard.fence());
                sleep(HOLD).await;
                resource.lock().unwrap().is_in_use = false;
                (at, Some(granted))
            });
        }
    }
}
