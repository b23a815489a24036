//! The state that all claims of one client share.

use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use tokio::sync::Notify;

use super::admission::Admission;
use super::flights::Flights;
use super::owners::Owners;
use super::queue::Queues;
use super::watches::Watches;
use crate::backend::ClaimPool;
use crate::events::Emitter;
use crate::runtime::{PendingWork, Scheduler};
use crate::types::{BootInstant, Capabilities, Error, EventKind, Token};
use crate::util::Mutex;

#[derive(Debug)]
pub(crate) struct Client {
    /// Identifies the client's chains in the store.
    pub(super) id: Token,
    pub(crate) scheduler: Scheduler,
    pub(crate) events: Emitter,
    /// The releases that `close` waits for.
    pub(crate) cleanups: PendingWork,
    /// The candidates for leadership, which `close` withdraws.
    pub(crate) campaigns: PendingWork,
    pub(crate) queues: Queues,
    pub(crate) flights: Flights,
    pub(crate) watches: Watches,
    pub(super) owners: Owners,
    pub(super) admission: Admission,
    /// Each claim needs a connection of each of these.
    claim_pools: OnceLock<AssertUnwindSafe<Vec<Arc<dyn ClaimPool>>>>,
    /// Notified when the client is closed.
    pub(super) closing: Notify,
    closed: AtomicBool,
    pub(super) backend: &'static str,
    pub(super) can_detach: bool,
    name: OnceLock<Box<str>>,
    /// Replaces the backend's name as the default of `name`.
    inherited_name: OnceLock<Box<str>>,
    /// The first and last failure of the current outage. Locked while its events are emitted, to keep
    /// them in order.
    outage: Mutex<Option<(BootInstant, BootInstant)>>,
    /// Whether `outage` is set, so that successful requests do not need the mutex.
    in_outage: AtomicBool,
    /// Until when a login may be using outdated credentials, as [`BootInstant::as_nanos`].
    outdated_credentials_until: AtomicU64,
    /// How many claims have started as followers.
    pub(crate) chained_grants: AtomicU64,
    /// When claims last had to be verified, as [`BootInstant::as_nanos`], or zero.
    disrupted_at: AtomicU64,
    /// See [`host`](Self::host).
    host: OnceLock<Arc<Self>>,
    /// The clients that have this one as their host.
    guests: Mutex<Vec<Weak<Self>>>,
}

impl Client {
    pub(crate) fn new(capabilities: &Capabilities, scheduler: Scheduler) -> Self {
        let backend = capabilities.name;
        Self {
            id: Token::new(),
            events: Emitter::new(backend, &scheduler),
            scheduler,
            cleanups: PendingWork::default(),
            campaigns: PendingWork::default(),
            queues: Queues::default(),
            flights: Flights::default(),
            watches: Watches::default(),
            owners: Owners::default(),
            admission: Admission::new(),
            claim_pools: OnceLock::new(),
            closing: Notify::new(),
            closed: AtomicBool::new(false),
            backend,
            can_detach: capabilities.detach,
            name: OnceLock::new(),
            inherited_name: OnceLock::new(),
            outage: Mutex::default(),
            in_outage: AtomicBool::new(false),
            outdated_credentials_until: AtomicU64::new(0),
            chained_grants: AtomicU64::new(0),
            disrupted_at: AtomicU64::new(0),
            host: OnceLock::new(),
            guests: Mutex::default(),
        }
    }

    /// The client that owns the connections, and therefore admits the requests. It is this one, unless
    /// the connections are [shared](crate::Core::guest_of).
    pub(super) fn host(self: &Arc<Self>) -> &Arc<Self> {
        self.host.get().unwrap_or(self)
    }

    /// Only the first call has an effect.
    pub(crate) fn set_host(self: &Arc<Self>, host: &Arc<Self>) {
        if self.host.set(Arc::clone(host)).is_ok() {
            let mut guests = host.guests.lock();
            guests.retain(|guest| guest.strong_count() > 0);
            guests.push(Arc::downgrade(self));
        }
    }

    pub(super) fn guests(&self) -> Vec<Arc<Self>> {
        self.guests.lock().iter().filter_map(Weak::upgrade).collect()
    }

    pub(crate) fn name(&self) -> &str {
        self.name.get().or(self.inherited_name.get()).map_or(self.backend, |name| name)
    }

    pub(crate) fn inherit_name(&self, name: &str) {
        self.inherited_name.get_or_init(|| name.into());
    }

    pub(crate) fn set_name(&self, name: &str) {
        self.events.set_name(self.name.get_or_init(|| name.into()));
    }

    pub(crate) fn claim_pools(&self) -> &[Arc<dyn ClaimPool>] {
        self.claim_pools.get().map_or(&[], |pools| pools.as_slice())
    }

    pub(crate) fn set_claim_pools(&self, pools: Vec<Arc<dyn ClaimPool>>) {
        self.claim_pools.get_or_init(|| AssertUnwindSafe(pools));
    }

    /// Records that a login that ends by `until` uses the previous credentials, because their
    /// source failed.
    pub(crate) fn record_outdated_credentials(&self, until: BootInstant) {
        self.outdated_credentials_until.fetch_max(until.as_nanos(), Ordering::Relaxed);
    }

    /// Makes a permission error retryable if outdated credentials may have caused it.
    pub(crate) fn reclassify(self: &Arc<Self>, error: Error) -> Error {
        let until = self.host().outdated_credentials_until.load(Ordering::Relaxed);
        match error {
            Error::Permission(failure) if BootInstant::now().as_nanos() < until => {
                Error::Unavailable(failure).context(
                    "the current credentials could not be fetched, and the previous ones failed",
                )
            }
            error => error,
        }
    }

    /// Every update of a claim reads the time, so it also reaches a grant that is still on its way.
    pub(crate) fn verify_claims(&self) {
        self.disrupted_at.fetch_max(self.scheduler.now().as_nanos(), Ordering::AcqRel);
        for live in self.queues.holders() {
            live.update(|_, _| ());
        }
        for guest in self.guests() {
            guest.verify_claims();
        }
    }

    /// Whether this client or one of its guests holds any lock.
    pub(crate) fn holds_claims(&self) -> bool {
        self.queues.has_holders() || self.guests().iter().any(|guest| guest.holds_claims())
    }

    pub(super) fn disrupted_at(&self) -> Option<BootInstant> {
        let nanos = self.disrupted_at.load(Ordering::Acquire);
        (nanos != 0).then_some(BootInstant::from_nanos(nanos))
    }

    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.closing.notify_waiters();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Completes when the client is closed.
    pub(crate) async fn closed(&self) {
        let closing = self.closing.notified();
        if !self.is_closed() {
            closing.await;
        }
    }

    /// Whether the latest request of a claim found the store unavailable.
    pub(crate) fn is_in_outage(&self) -> bool {
        self.in_outage.load(Ordering::Relaxed)
    }

    pub(super) fn record_unavailable(&self) {
        let mut outage = self.outage.lock();
        let now = self.scheduler.now();
        if let Some((_, last)) = &mut *outage {
            *last = now;
            return;
        }
        *outage = Some((now, now));
        self.in_outage.store(true, Ordering::Relaxed);
        self.events.emit(|| (None, EventKind::Unavailable));
    }

    pub(super) fn record_available(&self) {
        if !self.is_in_outage() {
            return;
        }
        let mut outage = self.outage.lock();
        if let Some((first, last)) = outage.take() {
            self.in_outage.store(false, Ordering::Relaxed);
            // Measured to the last failure, because the client may have been idle since then.
            self.events.emit(|| (None, EventKind::Available { after: last.since(first) }));
        }
    }
}
