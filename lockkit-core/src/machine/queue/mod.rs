//! Decides which of a client's callers may try to acquire a key, and when.
//!
//! A waiter sends attempts while it has a *turn*. Only [`chain`] decides who holds the key, so the
//! other modules cannot break mutual exclusion. Like the claim's state machine, the queue is pure.
//!
//! | Module | Rule |
//! | --- | --- |
//! | [`waiters`] | Turns go to the oldest waiters that can use one, and to as many as can hold the key together |
//! | [`waiters::places`] | A backlogged client keeps few places in a FIFO store's queue, and its waiters share them |
//! | [`pace`] | Such a client rests between its runs of places, while that queue is longer than its callers' timeout |
//! | [`chain`] | A claim that is stored directly behind another of its client starts when that one is released |
//! | [`health`] | While the attempts fail, the waiters behind them get that error instead of a busy key |
//! | [`overload`] | How much time a waiter needs to use a turn, and when a key is oversubscribed |
//! | [`own`] | An attempt follows right behind the client's own release, which is no evidence of a busy key |
//! | [`poll`] | A refused waiter tries again when it is notified, and polls in case it is not |
//! | [`time_slice`] | A client that has used the key for a while pauses, so that others get it |
//!
//! The driver calls [`KeyQueue::sync`] after each change of a claim, and before it takes a request.
//! It then wakes the claims in [`KeyQueue::take_woken`], which do the same.

mod chain;
mod health;
mod overload;
mod own;
mod pace;
mod poll;
mod protocol;
mod time_slice;
mod waiter;
mod waiters;

use std::sync::Arc;
use std::time::Duration;

use self::chain::Chain;
pub(super) use self::chain::Link;
use self::overload::Departure;
use self::own::OwnClaims;
pub(crate) use self::poll::quiet_interval;
pub(crate) use self::protocol::NextAttempt;
pub(super) use self::protocol::{Action, Overlap, Progress, Prospect, Report, Role};
use self::time_slice::TimeSlice;
pub(super) use self::time_slice::Usage;
use self::waiter::Waiter;
use self::waiters::{Context, Waiters};
use super::{Input, Machine, Operation, Options, Status};
use crate::types::{BootInstant, Error, Mode};

/// A hand-over between two tasks takes about this long, even if they do no work.
const MIN_HOLD_TIME: Duration = Duration::from_micros(50);

/// Orders the claims of a key by the arrival of their callers. If two callers exchange their claims, each
/// keeps its id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ClaimId {
    arrived: BootInstant,
    number: u64,
}

/// One client's claims on one key. Each has a `T`, with which the driver wakes it.
#[derive(Debug)]
pub(crate) struct KeyQueue<T> {
    claims_started: u64,
    own: OwnClaims<T>,
    /// Exists only while there are waiters, or a backlog outlasts them.
    waiters: Option<Box<Waiters<T>>>,
    slice: TimeSlice,
    chain: Chain,
    /// The duration of the latest attempt.
    round_trip: Duration,
    /// For how long the client's callers have recently held the key, or zero if none has.
    hold_time: Duration,
    woken: Vec<T>,
}

/// What the queue has last seen of a claim.
#[derive(Debug)]
pub(crate) struct Member {
    id: ClaimId,
    role: Role,
    /// Whether the queue schedules its attempts. An uncontended first attempt does not need that.
    is_scheduled: bool,
}

impl Member {
    /// Whether [`KeyQueue::sync`] would have no effect.
    pub(crate) fn is_in_sync(&self, machine: &Machine) -> bool {
        !self.is_scheduled
            && machine.report.is_none()
            && machine.status() != Status::Waiting
            && self.role == machine.role()
    }
}

impl<T> Default for KeyQueue<T> {
    fn default() -> Self {
        Self {
            claims_started: 0,
            own: OwnClaims::default(),
            waiters: None,
            slice: TimeSlice::default(),
            chain: Chain::default(),
            round_trip: Duration::ZERO,
            hold_time: Duration::ZERO,
            woken: Vec::new(),
        }
    }
}

impl<T: Clone> KeyQueue<T> {
    /// Starts the acquire of a new claim.
    pub(crate) fn start(&mut self, now: BootInstant, machine: &mut Machine) -> Member {
        machine.handle(now, Input::Start);
        self.waiters.take_if(|waiters| waiters.is_obsolete(now));
        if let Some(error) = self.refusal(now, machine) {
            machine.handle(now, Input::Reject(error));
        }

        let options = machine.options();
        // The waiters may be waiting for this claim's owner, which holds the key through another client.
        let may_overtake =
            |waiters: &Waiters<T>| options.stored_owner.is_some() && waiters.allows_reentry(now);
        let is_contended = self.waiters.as_deref().is_some_and(|waiters| !may_overtake(waiters))
            || self.own.is_releasing_for(options.mode)
            || (options.can_follow() && self.own.has_whole_key() && self.chain_accepts(options))
            || self.slice.pause_end() > now;
        self.claims_started += 1;
        Member {
            id: ClaimId { arrived: machine.history.started, number: self.claims_started },
            role: Role::Acquiring,
            is_scheduled: is_contended && !options.resumes,
        }
    }

    fn chain_accepts(&self, options: &Options) -> bool {
        options.store_has_queue || self.chain.is_open()
    }

    /// The error of a call that the client's waiters rule out. A FIFO store decides that itself.
    fn refusal(&self, now: BootInstant, machine: &Machine) -> Option<Error> {
        let waiters = self.waiters.as_ref()?;
        let options = machine.options();
        if options.store_has_queue || options.resumes {
            return None;
        }

        let first = waiters.first_mode()?;
        let waits_for_limit = first.differs_in_limit(options.mode) && !options.is_try();
        if !first.is_compatible(options.mode) && !waits_for_limit {
            return Some(Error::incompatible_modes(&options.key, first, options.mode));
        }
        if options.is_try()
            && options.stored_owner.is_none()
            && waiters.excludes(options.mode, &self.own)
            && self.store_failure(now, machine).is_none()
        {
            return Some(machine.history.not_acquired(now, options));
        }
        None
    }

    /// Records what has happened to a claim, and passes its [`NextAttempt`] to its machine.
    pub(crate) fn sync(
        &mut self,
        now: BootInstant,
        member: &mut Member,
        machine: &mut Machine,
        handle: impl Fn() -> T,
    ) {
        if let Some(waiters) = &self.waiters
            && machine.status() == Status::Granted
            && waiters.has_overtaken(member.id)
        {
            machine.handle(now, Input::OutOfOrder);
        }
        let report = machine.report.take();
        if let Some(took) = machine.attempt_took.take() {
            self.round_trip = took;
            self.own.on_attempt(took);
            if let Some(waiters) = &mut self.waiters {
                waiters.health.on_response(now);
            }
        }
        if machine.role() != Role::Acquiring {
            if let Some(Report::GaveUp { was_dropped: false }) = report
                && let Some(error) = self.store_failure(now, machine)
            {
                machine.attribute_timeout(error);
            }
            return self.sync_occupant(now, member, machine, report, handle);
        }

        let options = machine.options();
        member.is_scheduled |= machine.status() == Status::Waiting && !options.is_try();
        if !member.is_scheduled {
            return;
        }
        let next_attempt = if options.is_try() {
            Some(NextAttempt::at(machine.history.started))
        } else {
            self.sync_waiter(now, member.id, machine, report, &handle)
        };
        let Some(next_attempt) = next_attempt else { return };
        if matches!(next_attempt.action, Action::Follow | Action::Withdraw) {
            return machine.handle(now, Input::NextAttempt(next_attempt));
        }

        let mut next_attempt = self.own.after_releases(member.id, next_attempt, machine, handle);
        // An earlier waiter is evidence enough, and a FIFO store notifies the claim in any case.
        if self.waiters.as_ref().is_some_and(|waiters| waiters.has_place_before(member.id)) {
            next_attempt.overlap = None;
        }
        machine.handle(now, Input::NextAttempt(next_attempt));
    }

    /// The error for the claim of `machine`, if the waiters are no evidence that the key is busy.
    fn store_failure(&self, now: BootInstant, machine: &Machine) -> Option<Arc<Error>> {
        let options = machine.options();
        let health = &self.waiters.as_ref()?.health;
        let failure = health.failure(now, self.round_trip, options);
        // A try must not overtake a waiter that has yet to send its attempt.
        let needs_response = !options.is_try() || health.has_unanswered_attempt();
        if failure.is_none() && needs_response && self.own.room(options.mode) > 0 {
            return health.lack_of_response(now, machine.history.started, self.slice.pause_end());
        }
        failure
    }

    fn sync_waiter(
        &mut self,
        now: BootInstant,
        id: ClaimId,
        machine: &mut Machine,
        report: Option<Report>,
        handle: impl Fn() -> T,
    ) -> Option<NextAttempt> {
        self.waiters.get_or_insert_with(|| Box::new(Waiters::new(now, machine.options())));
        let (waiters, mut cx) = self.waiters(now)?;
        if !waiters.contains(id) {
            waiters.join(&mut cx, id, Waiter::new(now, machine, handle()));
        }

        let options = &machine.options;
        match report {
            Some(Report::Refused { busy, subscribes, link }) => {
                // The first refusal precedes the waiters, so `sync` has not recorded it.
                waiters.health.on_response(now);
                if link.is_some() && !options.store_has_queue {
                    waiters.on_joined(&cx, id);
                } else {
                    waiters.on_refusal(&mut cx, id, options, &busy, subscribes);
                }
                waiters.set_link(id, link);
            }
            Some(Report::Failed { retry_at, error }) => {
                waiters.health.on_failure(error);
                waiters.on_failure(id, retry_at);
            }
            Some(Report::NotFollowed) => waiters.set_link(id, None),
            Some(Report::Declined) => waiters.on_declined_grant(&mut cx, id),
            Some(Report::Withdrawn) => {
                waiters.health.on_response(now);
                waiters.on_withdrawn(now, id);
            }
            _ if !machine.history.has_attempted => waiters.on_withdrawn(now, id),
            _ => {}
        }
        if let Some(since) = machine.attempt_sent().or(machine.history.queued_since) {
            waiters.health.on_pending_attempt(since);
        }
        if machine.in_flight.is_some_and(|request| request.operation != Operation::Follow) {
            waiters.on_pending_attempt(&cx, id, options, machine.joins_chain());
        }
        waiters.postpone_needless_reentry(&cx, id, options);
        waiters.next_attempt(&mut cx, id)
    }

    /// Synchronizes a claim whose acquire has ended.
    fn sync_occupant(
        &mut self,
        now: BootInstant,
        member: &mut Member,
        machine: &Machine,
        report: Option<Report>,
        handle: impl Fn() -> T,
    ) {
        let role = machine.role();
        let previous = std::mem::replace(&mut member.role, role);
        member.is_scheduled = false;
        if let Some(Report::Used(usage)) = report {
            self.record_usage(now, usage, machine.options());
        }
        if machine.has_lost() {
            self.chain.end(now);
        }
        if machine.has_lost() || machine.is_lingering() {
            self.close_chain(now);
        }
        if role == previous {
            return;
        }

        let options = machine.options();
        self.own.update(now, member.id, previous, role, options, handle);
        self.own.wake_delayed(&mut self.woken);
        let released = if previous == Role::Holding { machine.clean_release() } else { None };
        if let Some(fence) = released {
            self.chain.on_clean_release(fence);
        } else if role == Role::Holding {
            self.chain.on_grant(machine.chain.fence, machine.joins_chain());
        }

        let Some((waiters, mut cx)) = self.waiters(now) else { return };
        if previous == Role::Holding {
            waiters.health.on_end_of_hold(now);
        }
        let is_wasted = previous == Role::Holding || waiters.would_waste_turn(&cx, member.id);
        waiters.leave(&cx, member.id, role == Role::Holding);
        if let Some(Report::GaveUp { was_dropped }) = report {
            let age = machine.history.elapsed(now);
            waiters.on_giving_up(&cx, Departure { age, was_dropped, is_wasted });
        }
        if let Some(fence) = released {
            waiters.wake_follower(&mut cx, fence);
        }
        match (previous, role) {
            (_, Role::Holding) => {
                waiters.on_grant(now, options.mode);
                waiters.refresh_links(&mut cx);
            }
            _ if !waiters.waits_for(options.mode) => {}
            (Role::Holding, _) => waiters.on_release(&mut cx),
            (Role::Releasing(_) | Role::CleaningUp, Role::Gone) => waiters.wake_turns(&mut cx),
            _ => {}
        }
        waiters.assign_turns(&mut cx);
        if !waiters.is_attempting(now) {
            waiters.health.on_idle();
        }
        self.waiters.take_if(|waiters| waiters.is_obsolete(now));
    }

    fn record_usage(&mut self, now: BootInstant, mut usage: Usage, options: &Options) {
        let held = usage.held;
        let average = if self.hold_time.is_zero() { held } else { (self.hold_time * 3 + held) / 4 };
        // One slow holder must not keep the estimate high for long.
        self.hold_time = average.min(held * 2).max(MIN_HOLD_TIME);

        let since_last = self.chain.time_release(now);
        if usage.has_followed {
            usage.hand_over = since_last.saturating_sub(held);
        }
        if options.uses_time_slice() {
            self.slice.record(now, usage, self.own.count());
        }
    }

    fn close_chain(&mut self, now: BootInstant) {
        self.chain.close();
        if let Some((waiters, mut cx)) = self.waiters(now) {
            waiters.assign_turns(&mut cx);
        }
    }

    /// Records that the store may have lost the client's claims `at` that time.
    pub(crate) fn on_disruption(&mut self, at: BootInstant) {
        self.chain.end(at);
    }

    /// The waiter that should have this claim instead of its caller, if it has just been granted.
    pub(crate) fn recipient(
        &mut self,
        now: BootInstant,
        member: &Member,
        machine: &Machine,
    ) -> Option<T> {
        if machine.status() != Status::Granted {
            return None;
        }
        let (waiters, cx) = self.waiters(now)?;
        waiters.recipient(&cx, member.id).cloned()
    }

    /// The waiter that should take over this claim, because its caller is giving up.
    pub(crate) fn heir(&mut self, now: BootInstant, member: &Member) -> Option<T> {
        let (waiters, cx) = self.waiters(now)?;
        waiters.heir(&cx, member.id).cloned()
    }

    /// Swaps the callers of a claim and of its [`recipient`](Self::recipient) or [`heir`](Self::heir).
    /// Returns `false` if one of them is no longer waiting.
    pub(crate) fn exchange(
        &mut self,
        (member, machine): (&mut Member, &mut Machine),
        (other_member, other): (&mut Member, &mut Machine),
    ) -> bool {
        let Some(waiters) = &mut self.waiters else { return false };
        if !machine.has_waiting_caller() || other.status() != Status::Waiting {
            return false;
        }
        waiters.swap_claims(member.id, other_member.id);
        std::mem::swap(&mut member.id, &mut other_member.id);
        machine.swap_callers(other);
        true
    }

    /// Records that the store has notified a waiter. A `direct` notification is for that claim alone.
    pub(crate) fn notify(&mut self, now: BootInstant, member: &Member, direct: bool) {
        if let Some((waiters, mut cx)) = self.waiters(now) {
            waiters.on_notification(&mut cx, member.id, direct);
        }
    }

    fn waiters(&mut self, now: BootInstant) -> Option<(&mut Waiters<T>, Context<'_, T>)> {
        let Self { waiters, own, slice, chain, woken, .. } = self;
        let cx = Context {
            now,
            own,
            slice,
            chain,
            round_trip: self.round_trip,
            hold_time: self.hold_time,
            woken,
        };
        Some((waiters.as_deref_mut()?, cx))
    }

    /// Moves the claims whose turn may have changed to `woken`.
    pub(crate) fn take_woken(&mut self, woken: &mut Vec<T>) {
        woken.append(&mut self.woken);
    }

    pub(crate) fn holders(&self) -> impl Iterator<Item = &T> {
        self.own.holders()
    }

    pub(crate) fn is_being_released(&self) -> bool {
        self.own.is_releasing_for(Mode::Exclusive)
    }

    pub(crate) fn has_waiters(&self) -> bool {
        self.waiters.as_ref().is_some_and(|waiters| waiters.first_mode().is_some())
    }

    /// The number of waiters, apart from those in the queue of a FIFO store.
    pub(crate) fn waiting(&self) -> usize {
        self.waiters.as_ref().map_or(0, |waiters| waiters.waiting())
    }

    /// Whether a queue without claims would still affect the next ones.
    pub(crate) fn is_worth_keeping(&self, now: BootInstant) -> bool {
        let has_backlog = self.waiters.as_ref().is_some_and(|waiters| !waiters.is_obsolete(now));
        has_backlog || (self.claims_started > 1 && !self.slice.is_stale(now))
    }
}

/// How long a request that has had no response holds up the client's other waiters. They may be able
/// to reach the store on another connection.
fn stall_limit(options: &Options) -> Duration {
    (options.op_timeout / 4).max(super::timing::TICK)
}
