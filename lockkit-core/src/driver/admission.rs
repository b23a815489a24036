//! Connects the [admission policy](crate::machine::admission) to time and to the waiting tasks.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::Notify;

use super::Client;
use crate::machine::admission::{Decision, Demand, Ending, Policy, Priority, RequestId, not_sent};
use crate::runtime::{TimerHandler, TimerSlot};
use crate::types::{BootInstant, Error, EventKind, Result};
use crate::util::Mutex;

/// The interval of [`EventKind::Backlog`] while requests wait.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// The admission state of one client.
#[derive(Debug)]
pub(super) struct Admission {
    policy: Mutex<Policy<Waiter>>,
    timer: TimerSlot,
    queued: AtomicUsize,
    not_sent: AtomicU64,
    /// When a copy was last allowed, as [`BootInstant::as_nanos`].
    last_copy: AtomicU64,
    /// The address of the guest that has last offered a request.
    latest_guest: AtomicUsize,
}

#[derive(Debug)]
struct Waiter {
    turn: Arc<Turn>,
    counted: QueuedRequest,
}

/// Delivers the decision about a request that has had to wait.
#[derive(Debug, Default)]
pub(super) struct Turn {
    decision: OnceLock<Decision>,
    decided: Notify,
}

impl Turn {
    /// # Cancel safety
    /// Cancel-safe.
    pub(super) async fn decided(&self) -> Decision {
        loop {
            let decided = self.decided.notified();
            if let Some(decision) = self.decision.get() {
                return *decision;
            }
            decided.await;
        }
    }
}

/// A request's place in the queue, and then among those in flight. Dropping it gives the place up.
#[derive(Debug)]
pub(crate) struct Slot {
    client: Arc<Client>,
    id: RequestId,
    /// `None` if the request was admitted at once.
    pub(super) turn: Option<Arc<Turn>>,
    ending: Ending,
    round_trips: u32,
}

impl Slot {
    pub(super) fn priority(&self) -> Priority {
        self.id.priority
    }

    pub(crate) fn has_waited(&self) -> bool {
        self.turn.is_some()
    }

    /// `None` while the request waits.
    pub(super) fn decision(&self) -> Option<Decision> {
        self.turn.as_ref().map_or(Some(Decision::Send), |turn| turn.decision.get().copied())
    }

    /// Awaits the admitted `request`, and then gives up its place.
    ///
    /// # Cancel safety
    /// As cancel-safe as `request`, which then counts as timed out.
    pub(crate) async fn run<T>(
        mut self,
        request: impl Future<Output = Result<T>> + Unpin,
    ) -> Result<T> {
        self.observe(request).await
    }

    /// Like [`run`](Self::run), but keeps the place until [`end`](Self::end).
    pub(super) async fn observe<T>(
        &mut self,
        mut request: impl Future<Output = Result<T>> + Unpin,
    ) -> Result<T> {
        let mut has_waited = false;
        self.ending = Ending::Failed;
        let response = poll_fn(|cx| {
            let polled = Pin::new(&mut request).poll(cx);
            has_waited |= polled.is_pending();
            polled
        });
        let result = response.await;
        if !matches!(result, Err(Error::Unavailable(_))) {
            self.ending = if has_waited { Ending::Answered } else { Ending::Local };
        }
        result
    }

    /// Gives up the place of a request that took this many round trips, or zero if that is unknown.
    pub(super) fn end(mut self, round_trips: u32) {
        self.round_trips = round_trips;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let now = self.client.scheduler.now();
        self.client
            .update_policy(now, |policy| policy.end(now, self.id, self.ending, self.round_trips));
    }
}

/// Counts a request as queued in [`EventKind::Backlog`]. If it is dropped before
/// [`sent`](Self::sent), the request counts as not sent.
#[derive(Debug)]
pub struct QueuedRequest {
    client: Arc<Client>,
    is_sent: bool,
}

impl QueuedRequest {
    fn new(client: &Arc<Client>) -> Self {
        if client.admission.queued.fetch_add(1, Ordering::Relaxed) == 0 {
            client.scheduler.schedule(client, client.scheduler.now() + REPORT_INTERVAL);
        }
        Self { client: Arc::clone(client), is_sent: false }
    }

    /// Records that the request has left the queue in order to be sent.
    pub fn sent(mut self) {
        self.is_sent = true;
    }
}

impl Drop for QueuedRequest {
    fn drop(&mut self) {
        let admission = &self.client.admission;
        admission.not_sent.fetch_add(u64::from(!self.is_sent), Ordering::Relaxed);
        admission.queued.fetch_sub(1, Ordering::Release);
    }
}

impl Admission {
    pub(super) fn new() -> Self {
        Self {
            policy: Mutex::new(Policy::new()),
            timer: TimerSlot::new(),
            queued: AtomicUsize::new(0),
            not_sent: AtomicU64::new(0),
            last_copy: AtomicU64::new(0),
            latest_guest: AtomicUsize::new(0),
        }
    }
}

impl Client {
    /// Offers a request to the policy, without waiting for the decision.
    pub(super) fn offer(self: &Arc<Self>, now: BootInstant, demand: Demand) -> Slot {
        let host = self.host();
        if !Arc::ptr_eq(host, self) {
            host.admission.latest_guest.store(Arc::as_ptr(self).addr(), Ordering::Relaxed);
        }
        let mut turn = None;
        let waiter = || {
            let turn = Arc::clone(turn.insert(Arc::default()));
            Waiter { turn, counted: QueuedRequest::new(self) }
        };
        let id = host.update_policy(now, |policy| policy.offer(now, demand, waiter));
        Slot { client: Arc::clone(host), id, turn, ending: Ending::Cancelled, round_trips: 0 }
    }

    /// Waits until a request that does not belong to a claim may be sent.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if its time ends first.
    ///
    /// # Cancel safety
    /// Cancel-safe.
    pub(crate) async fn admit(self: &Arc<Self>, demand: Demand) -> Result<Slot> {
        let slot = self.offer(self.scheduler.now(), demand);
        let Some(turn) = &slot.turn else { return Ok(slot) };
        let decision = tokio::select! {
            biased;
            decision = turn.decided() => decision,
            () = self.scheduler.sleep_until(demand.finish_by) => Decision::Discard,
        };
        if decision == Decision::Send { Ok(slot) } else { Err(not_sent()) }
    }

    /// Counts a request that waits in a queue of the backend. A shared backend does not know whose it is,
    /// so it counts for the guest that has offered the latest one, which is usually the same.
    pub(crate) fn queued_in_backend(self: &Arc<Self>) -> QueuedRequest {
        let latest = self.admission.latest_guest.load(Ordering::Relaxed);
        let guest = self.guests().into_iter().find(|guest| Arc::as_ptr(guest).addr() == latest);
        QueuedRequest::new(guest.as_ref().unwrap_or(self))
    }

    /// See [`Policy::allows_repeat`].
    pub(crate) fn allows_repeat(self: &Arc<Self>, priority: Priority) -> bool {
        self.host().admission.policy.lock().allows_repeat(self.scheduler.now(), priority)
    }

    /// Records that the copy of a request races its original, and may store a claim.
    pub(crate) fn record_copy(&self) {
        self.admission.last_copy.fetch_max(self.scheduler.now().as_nanos(), Ordering::AcqRel);
    }

    pub(super) fn last_copy(self: &Arc<Self>) -> BootInstant {
        BootInstant::from_nanos(self.host().admission.last_copy.load(Ordering::Acquire))
    }

    /// Applies `change`, and delivers the decisions that follow. This only wakes background tasks, so
    /// it is safe under a claim's mutex.
    fn update_policy<R>(
        self: &Arc<Self>,
        now: BootInstant,
        change: impl FnOnce(&mut Policy<Waiter>) -> R,
    ) -> R {
        let mut policy = self.admission.policy.lock();
        let result = change(&mut policy);
        while let Some((Waiter { turn, counted }, decision)) = policy.next_decision(now) {
            if decision == Decision::Send {
                counted.sent();
            }
            turn.decision.get_or_init(|| decision);
            turn.decided.notify_waiters();
        }
        if let Some(at) = policy.next_timeout(now) {
            self.scheduler.schedule(self, at);
        }
        result
    }
}

impl TimerHandler for Client {
    fn slot(&self) -> &TimerSlot {
        &self.admission.timer
    }

    fn on_timer(self: Arc<Self>) {
        let now = self.scheduler.now();
        self.update_policy(now, |_| ());
        let queued = self.admission.queued.load(Ordering::Acquire);
        let not_sent = self.admission.not_sent.load(Ordering::Relaxed);
        self.events.emit(|| (None, EventKind::Backlog { queued, not_sent }));
        if queued > 0 {
            self.scheduler.schedule(&self, now + REPORT_INTERVAL);
        }
    }
}
