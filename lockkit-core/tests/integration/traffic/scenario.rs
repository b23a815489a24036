//! Sends the traffic of one scenario, and records what each caller gets.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::future::Future;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use lockkit_core::tower::LockLayer;
use lockkit_core::{DistributedLock, Error, LockExt, Mode, Request, Result, Settings};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tower_layer::Layer;
use tower_service::Service;

use super::store::{Kind, Store};

type Client = Arc<dyn DistributedLock>;

thread_local! {
    /// The cache entry of the scenario that is running on this thread.
    static CACHED_UNTIL: Cell<Option<Instant>> = const { Cell::new(None) };
    static GRANTS: RefCell<Vec<Instant>> = const { RefCell::new(Vec::new()) };
}

/// Times are in round trips, so that a scenario has about as many calls at any latency.
pub(super) const TIMEOUT: u32 = 100;
const DISTURBED_AT: u32 = 300;
pub(super) const END: u32 = 1000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Api {
    Acquire(Mode),
    /// Each call reads or writes, at random.
    ReadersAndWriters,
    /// Each call has its own owner.
    WithOwner,
    Any,
    All,
    /// The entry expires one round trip after each fill.
    SingleFlight,
    Tower,
}

/// How callers give up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Patience {
    Timeout,
    /// Between one and two times [`TIMEOUT`].
    MixedTimeouts,
    /// The call has no timeout, but its future is dropped.
    Dropped,
    Unlimited,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Disturbance {
    /// Another client takes the whole key.
    Writer,
    Stall,
    /// The latency has been lower, and rises to that of the scenario.
    LatencyStep,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Scenario {
    pub(super) kind: Kind,
    pub(super) api: Api,
    pub(super) patience: Patience,
    pub(super) clients: usize,
    pub(super) round_trip: Duration,
    pub(super) hold: Duration,
    pub(super) disturbance: Disturbance,
    pub(super) disturbed_for: u32,
    pub(super) seed: u64,
}

#[derive(Debug)]
pub(super) struct Call {
    pub(super) client: usize,
    pub(super) mode: Mode,
    pub(super) patience: Patience,
    pub(super) time: Range<Duration>,
    /// `None` if the call was dropped.
    pub(super) result: Option<Result<()>>,
}

impl Call {
    pub(super) fn is_served(&self) -> bool {
        matches!(self.result, Some(Ok(())))
    }
}

pub(super) struct History {
    /// In the order in which they ended.
    pub(super) calls: Vec<Call>,
    /// When each caller received its guard. It may have been dropped afterwards. The readers between two
    /// writers count once, because their number is random.
    pub(super) grants: Vec<Duration>,
    requests: Vec<Duration>,
    abandoned: Vec<Duration>,
}

impl History {
    pub(super) fn served(&self, time: &Range<Duration>) -> impl Iterator<Item = &Call> {
        self.calls.iter().filter(|call| call.is_served() && time.contains(&call.time.end))
    }

    /// Calls served per second.
    pub(super) fn rate(&self, time: &Range<Duration>) -> f64 {
        self.served(time).count() as f64 / (time.end - time.start).as_secs_f64()
    }

    pub(super) fn grant_rate(&self, time: &Range<Duration>) -> f64 {
        let grants = self.grants.iter().filter(|at| time.contains(at));
        grants.count() as f64 / (time.end - time.start).as_secs_f64()
    }

    /// Leaves out the four requests of an abandoned place: to join, subscribe and leave, and the successor's.
    /// Each caller is entitled to a place, as long as that costs no grants.
    pub(super) fn requests_per_grant(&self, time: &Range<Duration>) -> f64 {
        let count = |times: &[Duration]| times.iter().filter(|at| time.contains(at)).count() as f64;
        (count(&self.requests) - 4.0 * count(&self.abandoned)) / self.served(time).count() as f64
    }
}

impl Scenario {
    pub(super) fn span(&self, round_trips: Range<u32>) -> Range<Duration> {
        self.round_trip * round_trips.start..self.round_trip * round_trips.end
    }

    pub(super) fn disturbed(&self) -> Range<Duration> {
        self.span(DISTURBED_AT..DISTURBED_AT + self.disturbed_for)
    }

    /// The mode of the next call.
    fn mode(&self) -> Mode {
        match self.api {
            Api::Acquire(mode) => mode,
            Api::ReadersAndWriters if fastrand::bool() => Mode::Shared,
            _ => Mode::Exclusive,
        }
    }

    /// How many callers can be served at once.
    fn width(&self) -> usize {
        match self.api {
            Api::Acquire(Mode::Permit { limit }) => limit.get() as usize,
            Api::Any => 2,
            _ => 1,
        }
    }

    /// A few tasks of each client call in a loop, without a timeout or a disturbance.
    pub(super) fn run_with_short_queue(self) -> History {
        self.run(async |_, clients, start| {
            let mut tasks = JoinSet::new();
            for index in (0..self.clients).cycle().take(self.clients * self.width() * 3) {
                let client = Arc::clone(&clients[index]);
                tasks.spawn(async move {
                    let mut calls = Vec::new();
                    while start.elapsed() < self.round_trip * END {
                        calls.push(
                            self.call(client.clone(), index, Patience::Unlimited, start).await,
                        );
                    }
                    calls
                });
            }
            tasks.join_all().await.into_iter().flatten().collect()
        })
    }

    /// Calls arrive at random times, `rate` per second. One of them has no timeout.
    pub(super) fn run_with_arrivals(self, rate: f64) -> History {
        self.run(async |store, clients, start| {
            let disturbance = tokio::spawn(self.disturb(Arc::clone(store), start));
            let mut random = fastrand::Rng::with_seed(self.seed);
            let mut unlimited = Some(Patience::Unlimited);
            let mut tasks = JoinSet::new();
            let mut at = Duration::ZERO;
            while at < self.round_trip * END {
                sleep_until(start + at).await;
                let index = random.usize(..self.clients);
                let patience = unlimited.take_if(|_| at > self.round_trip * END / 3);
                let patience = patience.unwrap_or(self.patience);
                tasks.spawn(self.call(Arc::clone(&clients[index]), index, patience, start));
                at += Duration::from_secs_f64(-(1.0 - random.f64()).ln() / rate);
            }

            let mut calls = tasks.join_all().await;
            calls.extend(disturbance.await.unwrap());
            calls
        })
    }

    fn run(self, send: impl AsyncFnOnce(&Arc<Store>, &[Client], Instant) -> Vec<Call>) -> History {
        fastrand::seed(self.seed);
        CACHED_UNTIL.set(None);
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_time().start_paused(true).build().unwrap().block_on(async {
            let start = Instant::now();
            let store = Store::new(self.kind, self.round_trip);
            let clients: Vec<_> =
                (0..self.clients).map(|_| store.client(Settings::default())).collect();
            let calls = timeout(self.round_trip * END * 10, send(&store, &clients, start)).await;
            let mut calls = calls.unwrap_or_else(|_| panic!("{self:?}: a call never ended"));
            calls.sort_by_key(|call| call.time.end);

            sleep(self.round_trip * TIMEOUT).await;
            for client in &clients {
                assert_eq!(client.core().waiting(), 0, "{self:?}");
            }
            assert_eq!(store.entries(), 0, "{self:?}: a claim remains in the store");
            let mut grants = GRANTS.take();
            if self.api == Api::ReadersAndWriters {
                grants.dedup_by(|next, first| *next - *first < self.round_trip);
            }
            let state = store.state();
            let since_start = |times: &[Instant]| times.iter().map(|at| *at - start).collect();
            History {
                calls,
                grants: since_start(&grants),
                requests: since_start(&state.requests),
                abandoned: since_start(&state.abandoned),
            }
        })
    }

    /// Returns the calls of the writer, if there is one.
    async fn disturb(self, store: Arc<Store>, start: Instant) -> Vec<Call> {
        let time = self.disturbed();
        if self.disturbance == Disturbance::LatencyStep {
            store.state().round_trip /= 4;
        }
        sleep_until(start + time.start).await;

        let mut calls = JoinSet::new();
        match self.disturbance {
            Disturbance::LatencyStep => store.state().round_trip = self.round_trip,
            Disturbance::Stall => store.state().stalled_until = start + time.end,
            Disturbance::Writer => {
                let client = store.client(Settings::default());
                let (mode, claims) = match self.mode() {
                    Mode::Permit { limit } => (self.mode(), limit.get()),
                    _ => (Mode::Exclusive, 1),
                };
                let writer = Self { api: Api::Acquire(mode), hold: time.end - time.start, ..self };
                for _ in 0..claims {
                    calls.spawn(writer.call(
                        client.clone(),
                        self.clients,
                        Patience::Unlimited,
                        start,
                    ));
                }
            }
        }
        calls.join_all().await
    }

    async fn call(self, lock: Client, client: usize, patience: Patience, start: Instant) -> Call {
        let arrived = start.elapsed();
        let mode = self.mode();
        let limit = self.round_trip * TIMEOUT;
        let result = match patience {
            Patience::Timeout => Some(self.work(lock, mode, limit).await),
            Patience::MixedTimeouts => {
                Some(self.work(lock, mode, limit.mul_f64(1.0 + fastrand::f64())).await)
            }
            Patience::Dropped => timeout(limit, self.work(lock, mode, Duration::MAX)).await.ok(),
            Patience::Unlimited => Some(self.work(lock, mode, Duration::MAX).await),
        };
        Call { client, mode, patience, time: arrived..start.elapsed(), result }
    }

    async fn work(self, lock: Client, mode: Mode, timeout: Duration) -> Result<()> {
        let request = move |key: &str| Request::new(key).timeout(timeout);
        match self.api {
            Api::Acquire(_) | Api::ReadersAndWriters => {
                self.hold(lock.acquire(request("a").mode(mode)).await?).await
            }
            Api::WithOwner => {
                let owner = fastrand::u64(..).to_string();
                self.hold(lock.acquire(request("a").owner(owner.as_str())).await?).await
            }
            Api::Any => self.hold(lock.any(["a", "b"].map(request)).await?).await,
            Api::All => self.hold(lock.all(["a", "b", "c"].map(request)).await?).await,
            Api::SingleFlight => {
                let is_cached = || CACHED_UNTIL.get().is_some_and(|until| Instant::now() < until);
                let lookup = || async { Ok::<_, Error>(is_cached().then_some(())) };
                let fill = |guard| async move {
                    self.hold(guard).await?;
                    CACHED_UNTIL.set(Some(Instant::now() + self.round_trip));
                    Ok(())
                };
                lock.single_flight(request("a"), lookup, fill).await
            }
            Api::Tower => {
                let layer = LockLayer::new(lock, move |()| Some(request("a")), Err);
                Service::call(&mut layer.layer(self), ()).await.unwrap()
            }
        }
    }

    async fn hold<G>(self, _guard: G) -> Result<()> {
        GRANTS.with_borrow_mut(|grants| grants.push(Instant::now()));
        sleep(self.hold).await;
        Ok(())
    }
}

impl Service<()> for Scenario {
    type Response = Result<()>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Result<()>, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, (): ()) -> Self::Future {
        let work = self.hold(());
        Box::pin(async { Ok(work.await) })
    }
}
