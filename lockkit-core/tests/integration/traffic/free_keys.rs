//! Each call has its own key, so only the admission policy can refuse it.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::{DistributedLock, Error, LockExt, Request, Settings};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::store::{Kind, Store};
use crate::common::MS;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
const TRY: Duration = Duration::ZERO;

struct Service {
    store: Arc<Store>,
    clients: Vec<Arc<dyn DistributedLock>>,
}

#[derive(Debug, Default)]
struct Outcomes {
    grants: u32,
    failures: u32,
    failed_releases: u32,
}

impl Service {
    /// Starts with a light load.
    async fn start(round_trip: Duration) -> Self {
        Self::with_clients(1, round_trip).await
    }

    async fn with_clients(clients: usize, round_trip: Duration) -> Self {
        fastrand::seed(0);
        let store = Store::new(Kind::Unordered, round_trip);
        let clients = (0..clients).map(|_| store.client(Settings::default())).collect();
        let service = Self { store, clients };
        assert_eq!(service.failures(10, 3, DEFAULT_TIMEOUT).await, 0);
        service
    }

    /// The store serves this many acquires with their releases per second.
    fn set_capacity(&self, capacity: u32) {
        self.store.state().service_time = MS(1000) / (capacity * 2);
    }

    async fn failures(&self, rate: u32, seconds: u32, timeout: Duration) -> u32 {
        self.load(rate, seconds, timeout).await.failures
    }

    /// Makes `rate * seconds` calls at random times, through random clients.
    async fn load(&self, rate: u32, seconds: u32, timeout: Duration) -> Outcomes {
        let mut calls = JoinSet::new();
        let mut at = Instant::now();
        for _ in 0..rate * seconds {
            at += Duration::from_secs_f64(-(1.0 - fastrand::f64()).ln()) / rate;
            sleep_until(at).await;
            let request = Request::new(fastrand::u64(..).to_string()).timeout(timeout);
            let acquire = self.clients[fastrand::usize(..self.clients.len())].acquire(request);
            calls.spawn(async move { Ok::<_, Error>(acquire.await?.release().await) });
        }

        let mut outcomes = Outcomes::default();
        for result in calls.join_all().await {
            match result {
                Ok(released) => {
                    outcomes.grants += 1;
                    outcomes.failed_releases += u32::from(released.is_err());
                }
                Err(error) => {
                    assert!(error.is_retryable() && !error.is_busy(), "a free key failed: {error}");
                    outcomes.failures += 1;
                }
            }
        }
        outcomes
    }
}

#[tokio::test(start_paused = true)]
async fn a_store_that_becomes_slower_serves_every_call() {
    for timeout in [DEFAULT_TIMEOUT, TRY] {
        let service = Service::start(MS(2)).await;
        let slow_down = async {
            sleep(MS(2000)).await;
            service.store.state().round_trip = MS(700);
        };
        let (failures, ()) = tokio::join!(service.failures(80, 14, timeout), slow_down);
        assert_eq!(failures, 0, "free keys were refused with a timeout of {timeout:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stall_fails_no_call_whose_timeout_covers_it() {
    let service = Service::start(MS(120)).await;
    let stall = async {
        for _ in 0..6 {
            sleep(MS(1000)).await;
            service.store.state().stalled_until = Instant::now() + MS(600);
            sleep(MS(2500)).await;
        }
    };
    let (failures, ()) = tokio::join!(service.failures(80, 21, MS(1000)), stall);
    assert_eq!(failures, 0, "free keys were refused");
}

#[tokio::test(start_paused = true)]
async fn a_short_timeout_does_not_limit_other_callers() {
    let service = Service::start(MS(300)).await;
    service.store.state().service_time = MS(5);
    let patient = service.failures(200, 20, DEFAULT_TIMEOUT);
    let (failures, _) = tokio::join!(patient, service.failures(5, 20, MS(10)));
    let grants = 200 * 20 - failures;
    assert!(grants >= 90 * 20, "only {grants} grants");
}

#[tokio::test(start_paused = true)]
async fn an_overload_costs_only_the_excess_and_ends_with_it() {
    const CAPACITY: u32 = 50;
    for timeout in [DEFAULT_TIMEOUT, MS(500), TRY] {
        let service = Service::start(MS(2)).await;
        service.set_capacity(CAPACITY);
        let held = service.clients[0].acquire("held").await.unwrap();

        let grants = service.load(CAPACITY * 5, 40, timeout).await.grants;
        assert!(grants >= CAPACITY * 40 * 8 / 10, "{grants} grants within {timeout:?}");
        assert!(held.is_held(), "the overload cost a held lock");

        sleep(MS(2000)).await;
        assert_eq!(service.failures(CAPACITY / 2, 5, timeout).await, 0, "the overload continued");
    }
}

#[tokio::test(start_paused = true)]
async fn a_slight_overload_costs_no_release_and_no_lock_of_another_client() {
    const CAPACITY: u32 = 100;
    let service = Service::start(MS(5)).await;
    service.set_capacity(CAPACITY);
    let other = service.store.client(Settings::default());
    let held = other.acquire(Request::new("held").ttl(MS(5000))).await.unwrap();
    assert_eq!(service.failures(CAPACITY / 2, 4, DEFAULT_TIMEOUT).await, 0);

    let outcomes = service.load(CAPACITY * 13 / 10, 40, DEFAULT_TIMEOUT).await;
    assert!(held.is_held(), "the overload cost another client its lock");
    assert_eq!(outcomes.failed_releases, 0, "releases failed");
    assert!(outcomes.failures > 0 && outcomes.grants >= CAPACITY * 40 * 95 / 100, "{outcomes:?}");
}

#[tokio::test(start_paused = true)]
async fn thirty_clients_use_the_capacity_of_an_overloaded_store() {
    const CAPACITY: u32 = 50;
    let service = Service::with_clients(30, MS(5)).await;
    service.set_capacity(CAPACITY);
    assert_eq!(service.failures(CAPACITY / 2, 4, DEFAULT_TIMEOUT).await, 0);

    let grants = service.load(CAPACITY * 3, 120, DEFAULT_TIMEOUT).await.grants;
    assert!(grants >= CAPACITY * 120 * 85 / 100, "only {grants} grants");
}
