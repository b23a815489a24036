//! An in-memory lock for the tests of applications.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::SystemTime;

use super::Memory;
use super::shared::SharedStore;
use crate::api::{Admin, Core, DistributedLock};
use crate::backend::{Claim, Contender, Settings};
use crate::runtime::{Scheduler, TokioTime};
use crate::types::{Error, Key, Result, Which};
use crate::util::Mutex;

/// An in-memory lock that follows tokio's clock, and whose failures a test controls.
///
/// Timeouts, leases, renewals and the periods of jobs all use the time of the runtime in which the
/// lock was created, so with paused time they take no real time. Clones refer to the same client.
///
/// ```
/// # use lockkit_core as lockkit;
/// # tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap().block_on(async {
/// use lockkit::LockExt;
/// use lockkit::testing::TestLock;
///
/// let lock = TestLock::new();
/// let guard = lock.acquire("stock:lock:7").await?;
/// lock.expire("stock:lock:7");
/// assert!(!guard.is_held());
/// # Ok::<(), lockkit::Error>(())
/// # }).unwrap();
/// ```
///
/// Let time pass with `tokio::time::sleep`. `tokio::time::advance` skips the renewals in between, like
/// a paused process.
///
/// A dropped guard is released by a task, so await `release`, or sleep briefly, before you expect another
/// client to find the key free. Subscribers such as `Metrics` still run on their own threads, in real time,
/// so await [`Core::flush_events`] before you read metrics.
#[derive(Debug, Clone)]
pub struct TestLock {
    client: Arc<Memory>,
    /// All clients of the store.
    clients: Arc<Mutex<Vec<Core>>>,
}

impl TestLock {
    /// Creates a client of a new store. The current runtime must have timers enabled. Outside a
    /// runtime, the lock uses real time, which suits tests of the blocking API.
    pub fn new() -> Self {
        Self::with_settings(Settings::default())
    }

    /// Like [`new`](Self::new), with other defaults for requests.
    pub fn with_settings(settings: Settings) -> Self {
        Self::with_time(settings, TokioTime::current())
    }

    /// Like [`new`](Self::new), with a wall clock that starts at `time`, for tests of schedules.
    ///
    /// # Errors
    /// [`Error::Configuration`] outside a tokio runtime, where the lock would use real time.
    pub fn starting_at(time: SystemTime) -> Result<Self> {
        let clock = TokioTime::current()
            .ok_or_else(|| Error::configuration("`TestLock::starting_at` needs a tokio runtime"))?;
        Ok(Self::with_time(Settings::default(), Some(clock.starting_at(time))))
    }

    fn with_time(settings: Settings, time: Option<TokioTime>) -> Self {
        let clock = time.map_or_default(|time| Scheduler::Tokio(Arc::new(time)));
        let store = Arc::new(SharedStore { clock, ..SharedStore::default() });
        Self::register(Memory::from_store(store, false, settings), Arc::default())
    }

    /// Creates another client of the same store, which stands for another process.
    #[must_use]
    pub fn another_client(&self) -> Self {
        let SharedStore { store, clock, unavailable, .. } = &*self.client.store;
        let store = Arc::clone(store);
        let clock = clock.clone();
        let unavailable = Arc::clone(unavailable);
        let store = Arc::new(SharedStore { store, clock, unavailable, disconnected: false.into() });
        let client = Memory::from_store(store, false, self.core().settings().clone());
        Self::register(client, Arc::clone(&self.clients))
    }

    fn register(client: Memory, clients: Arc<Mutex<Vec<Core>>>) -> Self {
        clients.lock().push(client.core.clone());
        Self { client: Arc::new(client), clients }
    }

    /// Expires all leases on `key` now, and returns whether it was held. Its holders have lost the
    /// lock with [`LossReason::Expired`](crate::LossReason::Expired) when this returns.
    pub fn expire(&self, key: &str) -> bool {
        let Ok(key) = Key::new(key) else { return false };
        let shared = &self.client.store;
        let tokens = shared.store.lock().holders(&key, shared.clock.now());
        // Holders are notified first, as they are when a real lease expires.
        let clients = self.clients.lock().clone();
        clients.iter().for_each(|core| core.client().queues.expire(&key));
        for token in &tokens {
            shared.store.lock().force_release(&key, Which::Token(*token), shared.clock.now());
        }
        !tokens.is_empty()
    }

    /// Sets whether the store responds. While it does not, the requests of all its clients fail with
    /// [`Error::Unavailable`], and held locks expire after their TTL.
    pub fn set_available(&self, available: bool) {
        self.client.store.unavailable.store(!available, Ordering::Release);
    }

    /// Like [`set_available`](Self::set_available), for this client and its clones alone.
    pub fn set_connected(&self, connected: bool) {
        self.client.store.disconnected.store(!connected, Ordering::Release);
    }
}

impl Default for TestLock {
    fn default() -> Self {
        Self::new()
    }
}

impl DistributedLock for TestLock {
    fn core(&self) -> &Core {
        self.client.core()
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        self.client.contend(claim)
    }

    fn admin(&self) -> Option<Arc<dyn Admin>> {
        self.client.admin()
    }
}
