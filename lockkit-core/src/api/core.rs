//! The backend-independent state of a client, and how a backend sets it up.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::combined::Parent;
use super::failover_safety::FailoverSafety;
use super::fence_order::IssuedFences;
use super::findings::Findings;
use super::grace::GraceState;
use super::offset_check::OffsetCheck;
use super::resolve;
use super::sharing::Sharing;
use super::slow::SlowStore;
use crate::backend::url::Login;
use crate::backend::{
    Batch, BatchCounter, Batcher, ClaimPool, Credentials, CredentialsCache, RenewalBatcher,
    RenewalOps, Settings,
};
use crate::driver::Client;
use crate::runtime::{PendingWork, Scheduler};
use crate::types::{BootInstant, Capabilities, Clock, ClockSample, Result};
use crate::util::{Mutex, Opaque};

/// The backend-independent part of a client: its capabilities, settings, claims and events.
///
/// Every [`DistributedLock`](crate::DistributedLock) owns one. Clones refer to the same client and
/// share its local wait queue, re-entrancy state and events.
///
/// Applications need only the [first group](#for-applications) of methods. The others are for
/// backends, wrappers and tools.
#[derive(Debug, Clone)]
pub struct Core(pub(crate) Arc<Opaque<Inner>>);

/// Notifications can be lost, so even a waiter that receives them must poll eventually.
const MAX_POLL_INTERVAL: Duration = Duration::from_hours(1);

#[derive(Debug)]
pub(crate) struct Inner {
    pub(super) capabilities: Capabilities,
    pub(super) settings: Settings,
    pub(super) client: Arc<Client>,
    pub(super) warnings: Mutex<Vec<Arc<str>>>,
    pub(super) findings: Findings,
    pub(super) grace: GraceState,
    pub(super) warned_of_encoding: AtomicBool,
    pub(super) warned_of_short_ttl: AtomicBool,
    pub(super) issued_fences: IssuedFences,
    pub(super) offset_check: OffsetCheck,
    pub(super) slow: SlowStore,
    pub(crate) batched: BatchCounter,
    pub(super) store_clock: Mutex<Option<ClockSample>>,
    is_read_only: AtomicBool,
    /// See [`Core::sends_requests`].
    pub(super) sends_requests: AtomicBool,
    pub(super) failover_safety: FailoverSafety,
    pub(super) connect_timeout: OnceLock<Duration>,
    pub(super) credentials: Mutex<Option<Arc<CredentialsCache>>>,
    /// Whether this part ignores the credentials provider of its parent.
    pub(super) own_credentials: AtomicBool,
    pub(super) parts: OnceLock<Vec<Core>>,
    pub(super) parent: OnceLock<Parent>,
    pub(super) sharing: Sharing,
}

/// # For backends: setting up a client
impl Core {
    /// Creates a core from the backend's `capabilities` and the client's `settings`.
    pub fn new(capabilities: Capabilities, settings: Settings) -> Self {
        Self::with_scheduler(capabilities, settings, Scheduler::Background(Clock::default()))
    }

    pub(crate) fn with_scheduler(
        capabilities: Capabilities,
        mut settings: Settings,
        scheduler: Scheduler,
    ) -> Self {
        // The lower bound prevents a busy loop, and the upper bound prevents overflow.
        let (min, max) = settings.poll;
        let min = min.clamp(Duration::from_millis(1), MAX_POLL_INTERVAL);
        settings.poll = (min, max.clamp(min, MAX_POLL_INTERVAL));
        let inner = Inner {
            client: Arc::new(Client::new(&capabilities, scheduler)),
            capabilities,
            settings,
            warnings: Mutex::default(),
            findings: Findings::default(),
            grace: GraceState::default(),
            warned_of_encoding: AtomicBool::new(false),
            warned_of_short_ttl: AtomicBool::new(false),
            issued_fences: IssuedFences::default(),
            offset_check: OffsetCheck::default(),
            slow: SlowStore::default(),
            batched: BatchCounter::default(),
            store_clock: Mutex::default(),
            is_read_only: AtomicBool::new(false),
            sends_requests: AtomicBool::new(true),
            failover_safety: FailoverSafety::default(),
            connect_timeout: OnceLock::new(),
            credentials: Mutex::default(),
            own_credentials: AtomicBool::new(false),
            parts: OnceLock::new(),
            parent: OnceLock::new(),
            sharing: Sharing::default(),
        };
        Self(Arc::new(Opaque::new(inner)))
    }

    /// Records the `connect_timeout` that the user configured, if any. Only the first value has an
    /// effect.
    ///
    /// If it exceeds `op_timeout`, a `try_acquire` and [`run_with_retry`](Self::run_with_retry)
    /// repeat requests that time out until a connection has had that long to open. The backend must
    /// therefore keep opening a connection after the request that needed it has timed out.
    pub fn set_connect_timeout(&self, timeout: Option<Duration>) {
        if let Some(timeout) = timeout {
            self.0.connect_timeout.get_or_init(|| timeout.min(resolve::MAX_LEASE));
        }
    }

    /// Declares that each claim occupies a connection of `pool`. Call it before the first acquire. Only
    /// the first call has an effect.
    pub fn set_claim_pool(&self, pool: impl ClaimPool) {
        self.0.client.set_claim_pools(vec![Arc::new(pool)]);
    }

    pub(super) fn connect_timeout(&self) -> Duration {
        self.0.connect_timeout.get().copied().unwrap_or_default()
    }

    /// Whether a [credentials provider](Self::set_credentials_provider) is set.
    pub fn has_credentials_provider(&self) -> bool {
        self.backend().0.credentials.lock().is_some()
    }

    /// Returns the credentials for a new connection: those of the
    /// [provider](Self::set_credentials_provider) if there is one, or else those of `login`.
    /// Backends call it within a tokio runtime, each time they connect.
    ///
    /// # Errors
    /// [`Error::Unavailable`](crate::Error::Unavailable) if the provider fails or exceeds
    /// `connect_timeout`, and has never succeeded.
    ///
    /// # Cancel safety
    /// Cancel-safe. The provider's call continues in the background.
    pub async fn credentials(
        &self,
        login: &Login,
        connect_timeout: Duration,
    ) -> Result<Credentials> {
        let provider = self.0.credentials.lock().clone();
        let on_fallback = |warning| {
            let until = BootInstant::now() + connect_timeout.min(resolve::MAX_LEASE);
            self.0.client.record_outdated_credentials(until);
            for parent in self.parents() {
                parent.0.client.record_outdated_credentials(until);
            }
            self.warn(warning);
        };
        login.resolve(provider.as_deref(), connect_timeout, on_fallback).await
    }

    /// Declares that this client only reports on the store. Call it before the first request.
    ///
    /// The backend then creates nothing, not even to test its access, and reads a missing file or
    /// table as empty.
    pub fn set_read_only(&self) {
        for store in self.stores() {
            store.0.is_read_only.store(true, Ordering::Release);
        }
    }

    /// See [`set_read_only`](Self::set_read_only).
    pub fn is_read_only(&self) -> bool {
        self.backend().0.is_read_only.load(Ordering::Acquire)
    }

    /// Creates the [`Batcher`] for the acquires and releases of `store`. It starts no task.
    ///
    /// Also set [`Capabilities::forms_batches`], so that the conformance suite tests the batches.
    pub fn batcher<S: Batch>(&self, store: S) -> Arc<Batcher<S>> {
        Batcher::new(store, self.0.batched.clone())
    }

    /// Like [`RenewalBatcher::new`], but the conformance suite can force a lone renewal into a batch.
    /// A backend with a [`batcher`](Self::batcher) must use it.
    pub fn renewal_batcher<S: RenewalOps>(&self, store: S) -> RenewalBatcher<S> {
        RenewalBatcher::with_counter(store, self.0.batched.clone())
    }

    pub(crate) fn client(&self) -> &Arc<Client> {
        &self.0.client
    }

    pub(crate) fn scheduler(&self) -> &Scheduler {
        &self.0.client.scheduler
    }

    pub(crate) fn cleanups(&self) -> &PendingWork {
        &self.0.client.cleanups
    }
}
