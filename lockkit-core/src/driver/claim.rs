//! The data of one claim that its caller, the background runtime and the watchdog share.
//!
//! An atomic caches the deadline, so `is_held()` normally needs no mutex. Once the cached deadline has
//! passed, it consults the state machine.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::Waker;
use std::time::Duration;

use tokio::runtime::{Handle, Id};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use super::admission::Slot;
use super::exchange::Move;
use super::hold::Detach;
use super::queue::QueueEntry;
use super::request::PendingRequest;
use super::{ClaimHandle, Client};
use crate::backend::{Claim, Contender, FenceOffset, LossListener, Membership, SharedLease, Wake};
use crate::machine::{Input, LeaseLength, Machine, Options, Status};
use crate::runtime::{CallerSpan, PendingGuard, TimerSlot, background};
use crate::types::{BootInstant, EventKind, LossReason, Lost, Subject, Ticket, Token, Wait};
use crate::util::Mutex;

/// A claim's state machine and the resources that it controls.
pub(crate) struct LiveClaim {
    pub(crate) client: Arc<Client>,
    pub(crate) claim: Claim,
    pub(super) fence_offset: FenceOffset,
    /// The detached claim that this one takes over, instead of contending for the key.
    pub(super) ticket: Option<Box<Ticket>>,
    /// See [`changed`](Self::changed).
    pub(super) changed: Notify,
    pub(super) state: Mutex<State>,
    /// A copy of the machine's deadline in nanoseconds, or zero, for reading without the mutex.
    pub(super) deadline: AtomicU64,
    /// Lent to each request. Dropped once the claim is released, so that a retained guard does not
    /// keep a connection open.
    pub(super) contender: Mutex<Option<Box<dyn Contender>>>,
    /// The runtime in which the claim was created.
    pub(super) created_in: Option<Id>,
    /// Whether the application may have done work under any of the claim's guards.
    pub(super) used: AtomicBool,
    pub(super) wake_task: Notify,
    pub(super) timer: TimerSlot,
}

/// Large fields that only a waiting claim uses are boxed, because a client can hold many locks.
pub(super) struct State {
    pub(super) machine: Machine,
    /// When the background task takes over the request in flight. Set only while the caller's task
    /// is responsible for polling that request.
    pub(super) handoff_at: Option<BootInstant>,
    /// Stores the request that the caller's task is polling, between two polls.
    pub(super) parked: Option<PendingRequest>,
    /// The place of the request that is due, while it waits for admission.
    pub(super) queued: Option<Box<Slot>>,
    pub(super) task_running: bool,
    /// Whether anything has ever waited for a change, which is rare for a short hold.
    pub(super) is_watched: bool,
    /// Whether the claim belongs to a call that began before its client was closed.
    pub(super) outlasts_close: bool,
    /// Wakes the pending acquire or inline release.
    pub(super) caller: Option<Waker>,
    /// Identifies the caller, which can [change](super::exchange) while it waits.
    pub(super) caller_id: Token,
    /// The runtime in which that caller has started its acquire.
    pub(super) caller_runtime: Option<Id>,
    pub(super) moves: Vec<Move>,
    /// The span of the pending acquire, for a `Waiting` event that the watchdog emits.
    pub(super) span: Option<Box<CallerSpan>>,
    /// The notification receiver from the last busy response, until the background task takes it.
    pub(super) notifications: Option<Box<Wake>>,
    pub(super) queue_entry: Option<QueueEntry>,
    /// The claims whose turn has changed. They are woken once the mutex is unlocked.
    pub(super) woken: Vec<Weak<LiveClaim>>,
    /// On re-entry, a handle to the claim that the owner already holds. The next poll of the
    /// acquire future returns it.
    pub(super) reentry: Option<Box<ClaimHandle>>,
    /// The session of the latest lease. Once the claim is held, it registers with the session and
    /// `membership` replaces this field.
    pub(super) session: Option<SharedLease>,
    pub(super) membership: Option<Membership>,
    /// The contender's `stored_tokens` after the last grant.
    pub(super) stored_tokens: Vec<Token>,
    pub(super) detach: Detach,
    /// Makes `close` wait for this claim's release.
    pub(super) cleanup: Option<PendingGuard>,
    /// Makes `close` wait until this candidate for leadership has withdrawn.
    pub(super) campaign: Option<PendingGuard>,
}

impl LiveClaim {
    pub(crate) fn new(
        client: Arc<Client>,
        claim: Claim,
        mut options: Options,
        contender: Box<dyn Contender>,
        fence_offset: FenceOffset,
        ticket: Option<Ticket>,
    ) -> Arc<Self> {
        options.late_effects = options.late_effects.min(contender.late_effects());
        options.can_withdraw = contender.can_withdraw();
        let campaign = options.is_campaign.then(|| client.campaigns.begin());
        let seed = fastrand::u64(..);
        let caller_id = claim.token;
        let ticket = ticket.map(Box::new);
        let caller_runtime = Handle::try_current().ok().map(|runtime| runtime.id());
        // Unlike `Arc::new`, this allocates first, so the large state need not be copied.
        Arc::new_cyclic(|_| Self {
            client,
            claim,
            fence_offset,
            ticket,
            changed: Notify::new(),
            state: Mutex::new(State {
                campaign,
                machine: Machine::new(options, seed),
                handoff_at: None,
                parked: None,
                queued: None,
                task_running: false,
                is_watched: false,
                outlasts_close: false,
                caller: None,
                caller_id,
                caller_runtime,
                moves: Vec::new(),
                span: None,
                notifications: None,
                queue_entry: None,
                woken: Vec::new(),
                reentry: None,
                session: None,
                membership: None,
                stored_tokens: Vec::new(),
                detach: Detach::NotRequested,
                cleanup: None,
            }),
            deadline: AtomicU64::new(0),
            contender: Mutex::new(Some(contender)),
            created_in: caller_runtime,
            used: AtomicBool::new(false),
            wake_task: Notify::new(),
            timer: TimerSlot::new(),
        })
    }

    pub(crate) fn now(&self) -> BootInstant {
        self.client.scheduler.now()
    }

    pub(crate) fn status(&self) -> Status {
        self.state.lock().machine.status()
    }

    pub(crate) fn options(&self) -> Options {
        self.state.lock().machine.options().clone()
    }

    pub(crate) fn wait(&self) -> Wait {
        self.state.lock().machine.options().wait
    }

    pub(crate) fn stop_margin(&self) -> Duration {
        self.state.lock().machine.options().stop_margin
    }

    pub(crate) fn lease_length(&self) -> Option<LeaseLength> {
        self.state.lock().machine.lease_length()
    }

    pub(crate) fn deadline(&self) -> Option<BootInstant> {
        let nanos = self.deadline.load(Ordering::Acquire);
        (nanos != 0).then_some(BootInstant::from_nanos(nanos))
    }

    /// Compares the deadline with the clock. A concurrent renewal can turn `false` back into `true`.
    pub(super) fn is_before_deadline(&self) -> bool {
        self.deadline().is_some_and(|deadline| self.now() < deadline)
    }

    /// Whether the lock is held. A passed deadline is confirmed with the state machine, so the
    /// result never changes from `false` back to `true`.
    pub(crate) fn is_held(self: &Arc<Self>) -> bool {
        self.is_before_deadline()
            || self.update(|state, now| {
                state.machine.handle(now, Input::Timeout);
                state.machine.status() == Status::Held
            })
    }

    /// Checks the deadline and returns the loss, if any.
    pub(crate) fn loss(self: &Arc<Self>) -> Option<Lost> {
        if self.is_held() { None } else { self.state.lock().machine.loss() }
    }

    /// Completes when the status changes, the deadline moves closer, or an extension succeeds. Call it
    /// before reading the state.
    pub(crate) fn changed(&self) -> Notified<'_> {
        self.state.lock().is_watched = true;
        self.changed.notified()
    }

    /// Waits until `read` returns a result, or returns `None` at `deadline`.
    pub(super) async fn wait_for<T>(
        &self,
        deadline: BootInstant,
        read: impl Fn(&Machine) -> Option<T>,
    ) -> Option<T> {
        loop {
            let changed = self.changed();
            if let Some(result) = read(&self.state.lock().machine) {
                return Some(result);
            }
            tokio::select! {
                biased;
                () = changed => {}
                () = self.client.scheduler.sleep_until(deadline) => {
                    return read(&self.state.lock().machine);
                }
            }
        }
    }

    pub(super) fn emit(&self, kind: EventKind) {
        self.client.events.emit(|| (Some(self.subject()), kind));
    }

    pub(super) fn subject(&self) -> Subject {
        let Claim { key, token, mode, .. } = &self.claim;
        Subject::new(key.clone(), *token, *mode)
    }

    pub(super) fn drop_contender(&self) {
        let contender = self.contender.lock().take();
        if let Some(contender) = contender {
            background::drop_in_context(contender);
        }
    }
}

impl LossListener for LiveClaim {
    fn session_ended(self: Arc<Self>, reason: LossReason) {
        self.handle(Input::SessionEnded(reason));
    }
}

impl Drop for LiveClaim {
    fn drop(&mut self) {
        self.drop_contender();
    }
}

impl fmt::Debug for LiveClaim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LiveClaim").field("claim", &self.claim).finish_non_exhaustive()
    }
}
