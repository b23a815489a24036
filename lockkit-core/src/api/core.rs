//! The backend-independent part of a client.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::oneshot;

use super::combined::Parent;
use super::failover_safety::FailoverSafety;
use super::fence_order::{FenceFloor, IssuedFences};
use super::findings::Findings;
use super::grace::GraceState;
use super::offset_check::OffsetCheck;
use super::reentry::ExplicitOptions;
use super::slow::SlowStore;
use super::weakened::Expectation;
use super::{Acquire, resolve};
use crate::backend::url::Login;
use crate::backend::{
    BatchCounter, Claim, ClaimPool, Contender, Credentials, CredentialsCache, CredentialsProvider,
    FenceOffset, Names, Settings,
};
use crate::driver::{Client, LiveClaim};
use crate::events::{Events, Subscriber};
use crate::machine::admission::Priority;
use crate::machine::timing;
use crate::runtime::{PendingWork, Scheduler, background};
use crate::types::{
    BootInstant, Capabilities, Clock, ClockSample, Error, EventKind, Fencing, Key, Request, Result,
    Ticket, encoding,
};
use crate::util::{Mutex, Opaque, redact};

/// The backend-independent part of a client: its capabilities, settings, claims and events.
///
/// Every [`DistributedLock`](crate::DistributedLock) owns one. Clones refer to the same client and
/// share its local wait queue, re-entrancy state and events.
#[derive(Debug, Clone)]
pub struct Core(pub(super) Arc<Opaque<Inner>>);

/// Notifications can be lost, so even a waiter that receives them must poll eventually.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(3600);

#[derive(Debug)]
pub(super) struct Inner {
    capabilities: Capabilities,
    settings: Settings,
    client: Arc<Client>,
    pub(super) warnings: Mutex<Vec<Arc<str>>>,
    pub(super) findings: Findings,
    pub(super) grace: GraceState,
    warned_of_encoding: AtomicBool,
    pub(super) warned_of_short_ttl: AtomicBool,
    pub(super) issued_fences: IssuedFences,
    pub(super) offset_check: OffsetCheck,
    pub(super) slow: SlowStore,
    batched: BatchCounter,
    pub(super) store_clock: Mutex<Option<ClockSample>>,
    is_read_only: AtomicBool,
    pub(super) failover_safety: FailoverSafety,
    pub(super) connect_timeout: OnceLock<Duration>,
    credentials: Mutex<Option<Arc<CredentialsCache>>>,
    /// Whether this part ignores the credentials provider of its parent.
    pub(super) own_credentials: AtomicBool,
    pub(super) parts: OnceLock<Vec<Core>>,
    pub(super) parent: OnceLock<Parent>,
}

impl Core {
    /// Creates a core from the backend's `capabilities` and the client's `settings`.
    pub fn new(capabilities: Capabilities, settings: Settings) -> Self {
        Self::with_clock(capabilities, settings, Clock::default())
    }

    /// Like [`Core::new`], but reads the time from `clock`.
    pub fn with_clock(capabilities: Capabilities, settings: Settings, clock: Clock) -> Self {
        Self::with_scheduler(capabilities, settings, Scheduler::Background(clock))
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
            failover_safety: FailoverSafety::default(),
            connect_timeout: OnceLock::new(),
            credentials: Mutex::default(),
            own_credentials: AtomicBool::new(false),
            parts: OnceLock::new(),
            parent: OnceLock::new(),
        };
        Self(Arc::new(Opaque::new(inner)))
    }

    /// Returns the backend's capabilities.
    pub fn capabilities(&self) -> &Capabilities {
        &self.0.capabilities
    }

    /// Returns the name that distinguishes this lock service from others in the application. It is
    /// the backend's name unless [`set_name`](Self::set_name) was called.
    pub fn name(&self) -> &str {
        self.0.client.name()
    }

    /// Sets the name of the lock service. Only the first call has an effect.
    ///
    /// All processes should use the same names, because [`all`](crate::all) uses them to order
    /// acquires across services.
    pub fn set_name(&self, name: &str) {
        self.0.client.set_name(name);
    }

    /// The client's defaults.
    pub fn settings(&self) -> &Settings {
        &self.0.settings
    }

    /// Returns the timeout for requests that do not belong to a claim, such as a ping.
    pub fn op_timeout(&self) -> Duration {
        let settings = &self.0.settings;
        settings.op_timeout_for(settings.ttl).min(settings.ttl).min(resolve::MAX_LEASE)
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

    fn connect_timeout(&self) -> Duration {
        self.0.connect_timeout.get().copied().unwrap_or_default()
    }

    /// Makes every new connection authenticate with credentials from `provider`, instead of those
    /// in the URL. Call it before the client's first request.
    ///
    /// It has no effect if lockkit does not open the connections: on the in-memory and SQLite
    /// backends, and with an application's own etcd or ZooKeeper client.
    pub fn set_credentials_provider(&self, provider: impl CredentialsProvider) {
        let cache = Arc::new(CredentialsCache::new("the credentials provider", provider, None));
        let parts =
            self.parts().iter().filter(|part| !part.0.own_credentials.load(Ordering::Acquire));
        for core in parts.chain([self]) {
            let previous = core.0.credentials.lock().replace(Arc::clone(&cache));
            drop(previous);
        }
    }

    /// Whether a [credentials provider](Self::set_credentials_provider) is set.
    pub fn has_credentials_provider(&self) -> bool {
        self.0.credentials.lock().is_some()
    }

    /// Returns the credentials for a new connection: those of the
    /// [provider](Self::set_credentials_provider) if there is one, or else those of `login`.
    /// Backends call it within a tokio runtime, each time they connect.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the provider fails or exceeds `connect_timeout`, and has never
    /// succeeded.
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
            if let Some((parent, _)) = self.parent() {
                parent.0.client.record_outdated_credentials(until);
            }
            self.warn(warning);
        };
        login.resolve(provider.as_deref(), connect_timeout, on_fallback).await
    }

    /// Validates the client's defaults. Call it at startup to detect settings that would make every
    /// acquire fail.
    ///
    /// # Errors
    /// [`Error::Configuration`] if the TTL is outside the backend's range or too short for
    /// `stop_margin`, `op_timeout` is zero, or `fence_offset` is set on a backend without fencing tokens.
    pub fn check_settings(&self) -> Result<()> {
        let settings = &self.0.settings;
        let has_tokens = self.0.capabilities.fencing != Fencing::None;
        if settings.fence_offset != FenceOffset::ZERO && !has_tokens {
            return Err(Error::configuration(format!(
                "`fence_offset` is set, but this `{}` client issues no fencing tokens",
                self.0.capabilities.name
            )));
        }
        let Settings { ttl, op_timeout, stop_margin, .. } = *settings;
        resolve::check_times(ttl, op_timeout, stop_margin, &self.0.capabilities)
    }

    /// Returns a stream of this client's future events.
    pub fn events(&self) -> Events {
        self.0.client.events.subscribe()
    }

    /// Delivers this client's future events to `subscriber`, for as long as the client lives.
    pub fn subscribe(&self, subscriber: impl Subscriber) {
        self.0.client.events.add(Box::new(subscriber));
    }

    /// Waits until subscribers have handled all queued events and warnings have been logged.
    /// Returns `false` if `timeout` elapses first.
    ///
    /// # Cancel safety
    /// Cancel-safe.
    pub async fn flush_events(&self, timeout: Duration) -> bool {
        self.0.client.events.flush(BootInstant::now() + timeout).await
    }

    /// Reports a configuration that works but weakens a guarantee. `message` names the cause and
    /// the remedy. Each distinct message is logged once through `tracing`, with the target
    /// `lockkit`.
    pub fn warn(&self, message: impl Into<Arc<str>>) {
        let message = message.into();
        let mut warnings = self.0.warnings.lock();
        let is_new = !warnings.contains(&message);
        warnings.extend(is_new.then(|| Arc::clone(&message)));
        drop(warnings);
        if let Some((parent, label)) = self.parent() {
            return parent.warn(format!("{label}: {message}"));
        }
        if is_new {
            self.0.client.events.log_warning(Arc::clone(&message));
        }
        self.0.client.events.emit(|| (None, EventKind::Warning { message }));
    }

    /// Warns, once per client, if the [`encoding`] changes `key`. It applies only
    /// if the client's `prefix` is empty and `names` is not set, which suggests that the locks are
    /// shared with another library.
    pub fn warn_if_encoded(&self, key: &Key, prefix: &str, names: Option<Names>) {
        let warned = &self.0.warned_of_encoding;
        if names.is_some() || !prefix.is_empty() || warned.load(Ordering::Relaxed) {
            return;
        }
        if key.encoded() != key.as_str() && !warned.swap(true, Ordering::Relaxed) {
            let stored = encoding::encode(&redact(key.as_str())).into_owned();
            let key = key.redacted();
            self.warn(format!(
                "`{key}` is stored as `{stored}`, so it does not exclude another library's lock of \
                 the same name; set `names=raw` to share such locks (on all lockkit clients at once, \
                 because the two forms do not exclude each other), or `names=encoded` to silence \
                 this warning"
            ));
        }
    }

    /// Declares that this client only reports on the store. Call it before the first request.
    ///
    /// The backend then creates nothing, not even to test its access, and reads a missing file or
    /// table as empty.
    #[doc(hidden)]
    pub fn set_read_only(&self) {
        self.0.is_read_only.store(true, Ordering::Release);
        self.parts().iter().for_each(Self::set_read_only);
    }

    /// See [`set_read_only`](Self::set_read_only).
    #[doc(hidden)]
    pub fn is_read_only(&self) -> bool {
        self.0.is_read_only.load(Ordering::Acquire)
    }

    /// Returns all distinct warnings so far, including those emitted while connecting, before the
    /// application could subscribe to events.
    pub fn warnings(&self) -> Vec<Arc<str>> {
        self.0.warnings.lock().clone()
    }

    /// Returns the number of waiters in this client's local queues.
    pub fn waiting(&self) -> usize {
        self.0.client.queues.waiting()
    }

    /// The counter for the client's batches of acquires and releases.
    #[doc(hidden)]
    pub fn batch_counter(&self) -> BatchCounter {
        self.0.batched.clone()
    }

    /// How many acquires and releases a batch has confirmed.
    #[doc(hidden)]
    pub fn batched_requests(&self) -> u64 {
        self.0.batched.get()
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

    /// Returns the number of claims that are being cleaned up in the background.
    pub fn cleaning_up(&self) -> usize {
        self.0.client.cleanups.count()
    }

    /// Runs a request that does not belong to a claim, such as a ping, on the background runtime.
    ///
    /// That runtime drives the client's connections, so the caller may use any executor and cannot
    /// tie up a connection by no longer polling.
    ///
    /// # Errors
    /// The error of `future`, or an error if it panics or the background runtime cannot be started.
    ///
    /// # Cancel safety
    /// If this call is cancelled, `future` continues in the background.
    pub async fn run<T>(
        &self,
        future: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T>
    where
        T: Send + 'static,
    {
        let (sender, result) = oneshot::channel();
        // Boxed first, because the block would otherwise reserve its size twice.
        let future = Box::pin(future);
        let task = background::get_or_start()?.spawn_boxed(Box::pin(async move {
            // The caller may have been cancelled.
            let _ = sender.send(future.await);
        }));

        let panicked = || Error::unavailable("the backend panicked; this is a bug in the backend");
        task.await.map_err(|error| panicked().with_source(error))?;
        result.await.map_err(|_| panicked())?
    }

    /// Like [`run`](Self::run), for a request that is safe to repeat. If it fails with
    /// [`Error::Unavailable`], it is retried once, because its connection may have been stale. It
    /// is also retried while a [slow connection](Self::set_connect_timeout) is being opened.
    ///
    /// # Errors
    /// The error of the last attempt.
    ///
    /// # Cancel safety
    /// If this call is cancelled, the current attempt continues in the background.
    pub async fn run_with_retry<T, F>(&self, mut request: impl FnMut() -> F) -> Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        let op_timeout = self.op_timeout();
        let deadline = BootInstant::now() + timing::try_timeout(op_timeout, self.connect_timeout());
        // A backend may give up slightly early to report a more precise error. That is a timeout too.
        let margin = op_timeout / 8;
        let mut attempts = 0_u32;
        loop {
            let sent = BootInstant::now();
            let result = self.run(request()).await.map_err(|e| self.0.client.reclassify(e));
            let now = BootInstant::now();
            attempts = attempts.saturating_add(1);
            let retries = matches!(result, Err(Error::Unavailable(_)))
                && now + margin < deadline
                && timing::retries_at_once(attempts, now.since(sent), op_timeout)
                && self.0.client.allows_repeat(Priority::Acquire);
            if !retries {
                return result;
            }
        }
    }

    /// Acquires the lock that `request` describes, using the [`Contender`] that `contend` creates.
    ///
    /// The returned future sends nothing until polled, and borrows neither the backend nor the
    /// request.
    ///
    /// # Errors
    /// Same as [`LockExt::acquire`](crate::LockExt::acquire).
    ///
    /// # Cancel safety
    /// Same as [`LockExt::acquire`](crate::LockExt::acquire).
    pub fn acquire(
        &self,
        request: Request,
        contend: impl FnOnce(Claim) -> Box<dyn Contender>,
    ) -> Acquire {
        self.start_claim(request, None, contend)
    }

    /// Like [`acquire`](Self::acquire), but a waiter that may have to leave a FIFO store's queue gets a
    /// spare claim. It is created now, because the future does not borrow the backend.
    pub(super) fn acquire_with_spare(
        &self,
        request: Request,
        contend: impl Fn(Claim) -> Box<dyn Contender>,
    ) -> Acquire {
        if !self.0.capabilities.fair {
            return self.acquire(request, contend);
        }
        let acquire = self.acquire(request.clone(), &contend);
        acquire.with_spare(|| self.acquire(request, contend))
    }

    /// With a `ticket`, the claim resumes the detached claim that it describes.
    pub(super) fn start_claim(
        &self,
        request: Request,
        ticket: Option<Ticket>,
        contend: impl FnOnce(Claim) -> Box<dyn Contender>,
    ) -> Acquire {
        let settings = self.settings();
        let explicit = ExplicitOptions::of(&request);
        let outlasts_close = request.outlasts_close;
        let (claim, mut options) = match resolve::resolve(request, self) {
            Ok(resolved) => resolved,
            Err(invalid) => return Acquire::invalid(invalid),
        };
        options.connect_timeout = self.connect_timeout();
        options.resumes = ticket.is_some();
        let contender = contend(Claim { owner: options.stored_owner.clone(), ..claim.clone() });

        let mut floor = FenceFloor::new(self, &claim.key, claim.token);
        if options.resumes || options.stored_owner.is_some() {
            floor = floor.unchecked();
        }
        let expectation = Expectation::of(self, &options);

        let client = Arc::clone(self.client());
        let live = LiveClaim::new(client, claim, options, contender, settings.fence_offset, ticket);
        if outlasts_close {
            live.outlast_close();
        }
        Acquire::new(live, floor, expectation, explicit)
    }

    /// Marks the start of a call that may acquire `request` later, or several times. Like a single
    /// acquire, such a call continues if the client is closed from now on.
    pub(crate) fn begin_call(&self, request: &mut Request) {
        request.outlasts_close = !self.0.client.is_closed();
    }

    /// Rejects new claims, ends campaigns and waits up to `deadline` for background cleanup. Returns
    /// whether the cleanup finished. See [`LockExt::close`](crate::LockExt::close).
    ///
    /// # Cancel safety
    /// Cancel-safe. The client remains closed.
    pub async fn close(&self, deadline: Duration) -> bool {
        self.0.client.close();
        let end = self.scheduler().now() + deadline;
        // A candidate that withdraws may have to leave the store's queue.
        self.0.client.campaigns.idle(self.scheduler(), end).await
            && self.cleanups().idle(self.scheduler(), end).await
    }
}
