//! Applies a state change, then brings timers, queues, sessions and tasks in line with the machine.

use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, Weak};
use std::task::Waker;
use std::time::Duration;

use super::claim::State;
use super::request::PendingRequest;
use super::{LiveClaim, task};
use crate::machine::{Effect, Input, Status};
use crate::runtime::{CallerSpan, TimerHandler, TimerSlot, background};
use crate::types::{BootInstant, EventKind, LossReason, Subject};
use crate::util::waker::{notify_all, wake};

/// The watchdog's retry delay for a claim whose mutex is locked.
pub(super) const LOCKED_RETRY: Duration = Duration::from_millis(2);

impl LiveClaim {
    pub(crate) fn handle(self: &Arc<Self>, input: Input) {
        self.update(|state, now| state.machine.handle(now, input));
    }

    /// Runs `change` with the locked state and the current time, then carries out its consequences.
    pub(super) fn update<R>(
        self: &Arc<Self>,
        change: impl FnOnce(&mut State, BootInstant) -> R,
    ) -> R {
        self.update_locked(self.state.lock(), change)
    }

    /// Like [`update`](Self::update), but returns `None` instead of waiting for the mutex.
    pub(super) fn try_update<R>(
        self: &Arc<Self>,
        change: impl FnOnce(&mut State, BootInstant) -> R,
    ) -> Option<R> {
        Some(self.update_locked(self.state.try_lock()?, change))
    }

    fn update_locked<R>(
        self: &Arc<Self>,
        mut state: MutexGuard<'_, State>,
        change: impl FnOnce(&mut State, BootInstant) -> R,
    ) -> R {
        let now = self.now();
        let old_status = state.machine.status();
        let result = change(&mut state, now);
        self.finish_update(state, now, old_status);
        result
    }

    /// Stores the `request` that the `caller` has polled. The machine does not change, so only the steps
    /// remain that an update leaves out during that poll.
    pub(super) fn park(self: &Arc<Self>, request: PendingRequest, caller: &Waker) {
        let mut state = self.state.lock();
        state.parked = Some(request);
        state.caller = Some(caller.clone());
        let needs_task = self.sync_background(&mut state, self.now());
        let caller = state.take_ready_caller();
        drop(state);

        if needs_task {
            self.spawn_task();
        }
        wake(caller);
    }

    fn spawn_task(self: &Arc<Self>) {
        self.client.scheduler.spawn(task::run(Arc::clone(self)));
    }

    fn finish_update(
        self: &Arc<Self>,
        mut state: MutexGuard<'_, State>,
        now: BootInstant,
        old_status: Status,
    ) {
        self.sync_session(&mut state, now);
        let deadline_shrank = self.publish_deadline(&state);
        self.sync_queue(&mut state, now);
        self.sync_disruption(&mut state, now);
        state.leave_outdated_slot(now);
        let deferred = self.apply_ordered_effects(&mut state);
        let needs_task = self.sync_background(&mut state, now);

        // The rest can run application or backend code, so it happens after unlocking.
        let status = state.machine.status();
        let caller = state.take_ready_caller();
        let unused = state.take_unused_handles(status);
        let is_watched = state.is_watched;
        let woken = std::mem::take(&mut state.woken);
        drop(state);

        // Notify first, so that the steps below cannot delay a loss notification.
        if is_watched && deadline_shrank {
            notify_all(&self.changed);
        }
        self.sync_contender(old_status, status);
        deferred.into_iter().for_each(|effect| self.apply_deferred(effect));
        if needs_task {
            self.spawn_task();
        }
        for other in woken.iter().filter_map(Weak::upgrade) {
            other.wake_task.notify_one();
        }
        drop(unused);
        wake(caller);
        if is_watched && status != old_status {
            notify_all(&self.changed);
        }
    }

    /// A claim listens for the end of its session only while it is held or being released.
    fn sync_session(self: &Arc<Self>, state: &mut State, now: BootInstant) {
        if !matches!(state.machine.status(), Status::Held | Status::Releasing) {
            state.membership = None;
        } else if let Some(session) = state.session.take() {
            match session.join(Arc::<Self>::downgrade(self)) {
                Ok(membership) => state.membership = Some(membership),
                Err(reason) => state.machine.handle(now, Input::SessionEnded(reason)),
            }
        }
    }

    /// Returns whether the deadline moved closer.
    fn publish_deadline(&self, state: &State) -> bool {
        let deadline = state.machine.deadline().map_or(0, BootInstant::as_nanos);
        deadline < self.deadline.swap(deadline, Ordering::AcqRel)
    }

    /// Lets the machine verify its lease after the client's latest disruption. It follows `sync_queue`,
    /// so that a later disruption finds this claim among the holders in its queue.
    fn sync_disruption(&self, state: &mut State, now: BootInstant) {
        if let Some(at) = self.client.disrupted_at() {
            state.machine.verify(now, at);
        }
    }

    /// Drops the contender when its release has finished.
    fn sync_contender(&self, old_status: Status, status: Status) {
        if status == Status::Finished
            && (delays_close(old_status) || old_status == Status::Sweeping)
        {
            self.drop_contender();
        }
    }

    /// Applies the effects that must happen under the mutex to stay in order with later updates.
    /// Returns the remaining effects.
    fn apply_ordered_effects(&self, state: &mut State) -> Vec<Effect> {
        use EventKind::{Acquired, Waiting};
        let effects = state.machine.effects();
        if effects.is_empty() {
            return Vec::new();
        }
        effects.retain(|effect| {
            match effect {
                Effect::Emit(Waiting) => {
                    CallerSpan::attribute(state.span.as_deref().cloned(), || self.emit(Waiting));
                }
                Effect::Emit(event @ Acquired { .. }) => self.emit(event.clone()),
                _ => return true,
            }
            false
        });
        // An empty vector stays with the machine, which saves an allocation for the next effect.
        if effects.is_empty() { Vec::new() } else { std::mem::take(effects) }
    }

    fn apply_deferred(&self, effect: Effect) {
        let events = &self.client.events;
        let key = &self.claim.key;
        match effect {
            Effect::Emit(event) => {
                match &event {
                    EventKind::Lost { reason, .. } => {
                        self.client.owners.remove(self);
                        events.log_loss(key, reason);
                    }
                    EventKind::ReleaseMismatch { .. } => {
                        let lost = self.state.lock().machine.loss();
                        events.log_loss(key, &lost.map_or(LossReason::Gone, |lost| lost.reason));
                    }
                    _ => {}
                }
                self.emit(event);
            }
            Effect::EmitAbandoned(event) => {
                events.emit(|| (Some(Subject { is_abandoned: true, ..self.subject() }), event));
            }
            Effect::Overdue => self.client.record_unavailable(),
            Effect::Outage { lasted, error } => events.log_outage(key, lasted, &error),
            Effect::Extended => notify_all(&self.changed),
        }
    }

    /// Sets the timer and wakes the background task. Returns `true` if that task must be spawned.
    fn sync_background(self: &Arc<Self>, state: &mut State, now: BootInstant) -> bool {
        // A forked child has no background threads, and must not release the parent's claims.
        if background::running().is_none() {
            return false;
        }
        if delays_close(state.machine.status()) {
            state.cleanup.get_or_insert_with(|| self.client.cleanups.begin());
        }
        if state.is_being_polled() {
            return false;
        }

        let request_at = state.machine.next_request_at();
        let needs_task = self.sync_task(state, now, request_at);
        self.sync_timer(state, now, request_at);
        needs_task
    }

    /// Wakes the background task if it has work or must end. Returns `true` if it must be spawned.
    fn sync_task(&self, state: &mut State, now: BootInstant, request_at: BootInstant) -> bool {
        let is_due = request_at <= now && state.queued.is_none();
        let has_request = is_due || (state.parked.is_some() && state.handoff_at.is_none());
        if state.task_running && (has_request || !state.task_listens()) {
            self.wake_task.notify_one();
        }
        let needs_task = !state.task_running && (has_request || state.task_listens());
        state.task_running |= needs_task;
        needs_task
    }

    /// Sets the timer to the next timeout, hand-off or request.
    pub(super) fn sync_timer(
        self: &Arc<Self>,
        state: &State,
        now: BootInstant,
        request_at: BootInstant,
    ) {
        let times = [state.handoff_at, Some(request_at).filter(|at| *at > now)];
        let at = times.into_iter().flatten().fold(state.machine.next_timeout(), Ord::min);
        if at == BootInstant::FAR_FUTURE {
            self.client.scheduler.cancel(&self.timer);
        } else {
            self.client.scheduler.schedule(self, at);
        }
    }
}

impl State {
    /// Takes the caller's waker, unless the caller is still waiting for a result.
    fn take_ready_caller(&mut self) -> Option<Waker> {
        let polls_request = self.handoff_at.is_some();
        if self.machine.is_undecided() || (polls_request && !self.machine.can_collect()) {
            return None;
        }
        self.caller.take()
    }

    /// Takes the handles that the claim no longer needs, so that they are dropped outside its mutex.
    fn take_unused_handles(&mut self, status: Status) -> impl Sized + use<> {
        let is_candidate =
            matches!(status, Status::New | Status::Attempting | Status::Waiting | Status::Granted);
        let reentry = if self.machine.has_reentry() { None } else { self.reentry.take() };
        let cleanup = if delays_close(status) { None } else { self.cleanup.take() };
        let campaign = if is_candidate { None } else { self.campaign.take() };
        (reentry, cleanup, campaign)
    }
}

/// Whether `close` waits for a claim in this `status`. It does not wait in `Sweeping`, which only
/// repeats the release as a precaution and rarely finds anything to delete.
fn delays_close(status: Status) -> bool {
    matches!(status, Status::Releasing | Status::Lingering)
}

impl TimerHandler for LiveClaim {
    fn slot(&self) -> &TimerSlot {
        &self.timer
    }

    fn on_timer(self: Arc<Self>) {
        // A thread that is paused while it holds this mutex must not delay other claims.
        let Some(state) = self.state.try_lock() else {
            return self.client.scheduler.schedule(&self, self.now() + LOCKED_RETRY);
        };
        if state.is_being_polled() {
            return;
        }
        self.update_locked(state, |state, now| {
            if state.machine.is_out_of_time(now) {
                self.pass_to_heir(state, now);
            }
            state.machine.handle(now, Input::Timeout);
            if state.handoff_at.take_if(|at| now >= *at).is_some() {
                state.machine.handle(now, Input::HandedOff);
            }
        });
    }
}
