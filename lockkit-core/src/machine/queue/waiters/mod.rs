//! The waiters of a key, and what happens to them. [`turns`] selects those that may send attempts,
//! and [`places`] has the rules for a FIFO store.

mod followers;
mod places;
mod reentry;
mod turns;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use self::places::Places;
use super::chain::{Chain, MAX_CHAIN};
use super::health::Health;
use super::overload::{Departure, Overload};
use super::own::OwnClaims;
use super::poll::{HolderHistory, Refusal};
use super::time_slice::TimeSlice;
use super::waiter::{PendingAttempt, Waiter, WaiterState};
use super::{ClaimId, stall_limit};
use crate::machine::{Busy, NEVER, Options};
use crate::types::{BootInstant, Mode};

/// A hand-over through the store takes this many round trips: the release, and the next attempt.
const HAND_OVER_ROUND_TRIPS: u32 = 2;

/// The rest of a key's state, during one change of its waiters.
pub(super) struct Context<'a, T> {
    pub(super) now: BootInstant,
    pub(super) own: &'a OwnClaims<T>,
    pub(super) slice: &'a mut TimeSlice,
    pub(super) chain: &'a mut Chain,
    pub(super) round_trip: Duration,
    pub(super) hold_time: Duration,
    pub(super) woken: &'a mut Vec<T>,
}

impl<T> Context<'_, T> {
    /// How many holds it takes to fill `time`. One, until the first has ended.
    fn holds_in(&self, time: Duration) -> usize {
        if self.hold_time.is_zero() {
            return 1;
        }
        let holds = time.as_nanos().div_ceil(self.hold_time.as_nanos());
        usize::try_from(holds).unwrap_or(usize::MAX).clamp(1, MAX_CHAIN)
    }

    /// A claim that heads the key for longer than this is using it. One that has given up, or that
    /// releases at once, is gone after the hand-overs to it and from it.
    fn passage_time(&self) -> Duration {
        self.round_trip * HAND_OVER_ROUND_TRIPS * 2
    }
}

/// Orders the turns as a FIFO store does, or else by the arrival of their callers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Turn {
    place: u64,
    id: ClaimId,
}

#[derive(Debug)]
pub(super) struct Waiters<T> {
    is_fifo: bool,
    waits_in_session: bool,
    /// Boxed, because the map reserves room for eleven, and in a burst of free keys each has one.
    by_id: BTreeMap<ClaimId, Box<Waiter<T>>>,
    /// The waiters in [`WaiterState::Queued`].
    queued: BTreeSet<ClaimId>,
    /// The same waiters, by their deadline.
    deadlines: BTreeSet<(BootInstant, ClaimId)>,
    /// The waiters in [`WaiterState::HasTurn`].
    turns: BTreeSet<Turn>,
    /// Those of them that a store without a queue keeps in a chain, and when each has waited too long.
    followers: BTreeMap<ClaimId, BootInstant>,
    /// The only waiter that may send an attempt to join that chain now.
    next_to_join: Option<ClaimId>,
    /// The waiters that have sent such an attempt, and have not stalled or been skipped since. They get the
    /// key in this order.
    in_order: BTreeSet<ClaimId>,
    places: Places,
    /// Limits the turns after a refusal, until grants or releases show that there is room again.
    max_turns: usize,
    history: HolderHistory,
    overload: Overload,
    pub(super) health: Health,
}

impl<T: Clone> Waiters<T> {
    pub(super) fn new(now: BootInstant, options: &Options) -> Self {
        Self {
            is_fifo: options.store_has_queue,
            waits_in_session: options.is_held_by_connection,
            by_id: BTreeMap::new(),
            queued: BTreeSet::new(),
            deadlines: BTreeSet::new(),
            turns: BTreeSet::new(),
            followers: BTreeMap::new(),
            next_to_join: None,
            in_order: BTreeSet::new(),
            places: Places::new(now),
            max_turns: usize::MAX,
            history: HolderHistory::new(now),
            overload: Overload::default(),
            health: Health::default(),
        }
    }

    pub(super) fn contains(&self, id: ClaimId) -> bool {
        self.by_id.contains_key(&id)
    }

    pub(super) fn first_mode(&self) -> Option<Mode> {
        self.by_id.values().next().map(|waiter| waiter.mode)
    }

    /// Whether nothing is left that affects the next waiter. If a few callers per timeout are too many for
    /// a FIFO store, their client often has no waiter for a moment.
    pub(super) fn is_obsolete(&self, now: BootInstant) -> bool {
        self.by_id.is_empty() && !(self.is_fifo && self.overload.is_oversubscribed(now))
    }

    pub(super) fn waiting(&self) -> usize {
        if self.is_fifo { self.queued.len() } else { self.by_id.len() }
    }

    fn first_turn(&self) -> Option<ClaimId> {
        self.turns.first().map(|turn| turn.id)
    }

    /// The waiters that have a turn, in its order.
    fn with_turns(&self) -> impl DoubleEndedIterator<Item = (ClaimId, &Waiter<T>)> {
        self.turns.iter().filter_map(|turn| Some((turn.id, self.by_id.get(&turn.id)?.as_ref())))
    }

    /// Whether another waiter has an earlier turn.
    fn is_behind_turn(&self, id: ClaimId) -> bool {
        self.first_turn().is_some_and(|first| if self.is_fifo { first != id } else { first < id })
    }

    /// Whether another client has been found to hold the key since this one last had it.
    fn has_rival(&self) -> bool {
        self.history.rival_since.is_some()
    }

    /// Whether a waiter is stalled, or an attempt of the first one is pending or due.
    pub(super) fn is_attempting(&self, now: BootInstant) -> bool {
        let has_stalled = self.by_id.len() > self.queued.len() + self.turns.len();
        let first = self.with_turns().next();
        has_stalled || first.is_some_and(|(_, first)| first.attempt.is_some() || first.due <= now)
    }

    /// Whether a new claim in `mode` could only get the key by overtaking a waiter.
    pub(super) fn excludes(&self, mode: Mode, own: &OwnClaims<T>) -> bool {
        if mode == Mode::Shared {
            return self.by_id.values().any(|waiter| waiter.mode != mode);
        }
        self.has_rival() || self.by_id.len() >= own.room(mode)
    }

    pub(super) fn join(&mut self, cx: &mut Context<'_, T>, id: ClaimId, mut waiter: Waiter<T>) {
        if self.places.is_backlogged {
            waiter.out_of_turn_at = NEVER;
        }
        self.places.pace.on_arrival(cx.now, waiter.deadline);
        self.insert(id, Box::new(waiter));
        self.overload.on_arrival();
        self.assign_turns(cx);
    }

    pub(super) fn leave(&mut self, cx: &Context<'_, T>, id: ClaimId, is_granted: bool) {
        self.followers.remove(&id);
        self.in_order.remove(&id);
        if let Some(waiter) = self.remove(id) {
            self.overload.on_end_of_turn(cx.now, waiter.state);
            self.record_wait(cx, &waiter, is_granted);
        }
    }

    fn insert(&mut self, id: ClaimId, waiter: Box<Waiter<T>>) -> &mut Waiter<T> {
        match waiter.state {
            WaiterState::Queued => {
                self.queued.insert(id);
                self.deadlines.insert((waiter.deadline, id));
            }
            WaiterState::HasTurn { .. } => {
                self.turns.insert(Turn { place: waiter.place, id });
                self.places.counted += usize::from(waiter.mode != Mode::Shared);
            }
            WaiterState::Stalled => {}
        }
        self.by_id.entry(id).or_insert(waiter)
    }

    fn remove(&mut self, id: ClaimId) -> Option<Box<Waiter<T>>> {
        let waiter = self.by_id.remove(&id)?;
        self.queued.remove(&id);
        self.deadlines.remove(&(waiter.deadline, id));
        if self.turns.remove(&Turn { place: waiter.place, id }) {
            self.places.counted -= usize::from(waiter.mode != Mode::Shared);
        }
        Some(waiter)
    }

    fn move_to(&mut self, id: ClaimId, state: WaiterState) -> Option<&mut Waiter<T>> {
        let mut waiter = self.remove(id)?;
        if self.is_fifo && waiter.state == WaiterState::Queued {
            waiter.place = self.places.next_number();
        }
        if state == WaiterState::Stalled {
            self.in_order.remove(&id);
        }
        waiter.state = state;
        Some(self.insert(id, waiter))
    }

    pub(super) fn on_pending_attempt(
        &mut self,
        cx: &Context<'_, T>,
        id: ClaimId,
        options: &Options,
        joins: bool,
    ) {
        let Some(waiter) = self.by_id.get_mut(&id) else { return };
        match waiter.attempt {
            None => {
                let had_room = !cx.own.explains_refusal(waiter.mode, self.turns.len().max(1));
                let stalls_at = cx.now + stall_limit(options);
                waiter.attempt = Some(PendingAttempt { stalls_at, had_room, joins });
                waiter.stored_after = waiter.stored_after.min(cx.now);
                waiter.link = None;
                waiter.due = NEVER;
                waiter.out_of_turn_at = NEVER;
                waiter.is_notified = false;
                // A waiter that was skipped does not hold up those that have joined meanwhile.
                if joins && self.in_order.last() < Some(&id) {
                    self.in_order.insert(id);
                }
            }
            Some(attempt) if cx.now >= attempt.stalls_at => {
                self.move_to(id, WaiterState::Stalled);
            }
            Some(_) => {}
        }
    }

    pub(super) fn on_failure(&mut self, id: ClaimId, retry_at: BootInstant) {
        if let Some(waiter) = self.move_to(id, WaiterState::Stalled) {
            waiter.withdraw_at = waiter.withdraw_at.map(|_| retry_at);
            waiter.attempt = None;
            waiter.link = None;
            waiter.due = NEVER;
            // The failed attempt may have taken the lock.
            waiter.out_of_turn_at = retry_at;
        }
    }

    pub(super) fn on_refusal(
        &mut self,
        cx: &mut Context<'_, T>,
        id: ClaimId,
        options: &Options,
        busy: &Busy,
        subscribes: bool,
    ) {
        let now = cx.now;
        let is_first = !self.is_behind_turn(id);
        let Some(waiter) = self.by_id.get_mut(&id) else { return };
        let attempt = waiter.attempt.take();
        if waiter.withdraw_at.is_some() {
            return;
        }
        if attempt.is_none_or(|attempt| attempt.had_room)
            && !cx.own.explains_refusal(waiter.mode, 1)
        {
            self.history.rival_since.get_or_insert(now);
            cx.slice.on_rival();
        }

        let mut overtaken = if subscribes { None } else { self.history.record(now, busy) };
        // Faster polling would use up a limited number of attempts.
        if self.is_fifo || options.attempts.is_some() {
            overtaken = None;
        }
        let refusal = Refusal {
            busy,
            subscribes,
            is_first,
            overtaken,
            arrived: waiter.arrived,
            deadline: waiter.deadline,
        };
        let mut poll_at = waiter.polls.poll_at(now, &refusal, options);
        if let Some(at) = waiter.polls.out_of_step_at(now, &refusal, cx.round_trip) {
            cx.slice.pause_until(at);
            poll_at = poll_at.min(at);
        }
        // A release during the attempt may have come after the store's decision.
        waiter.due = if waiter.is_notified { now } else { poll_at };
        waiter.out_of_turn_at = NEVER;
        waiter.blocker_poll_at = refusal.blocker_poll_at(now, options);
        waiter.reentry_at = waiter.polls.reentry_at(now, waiter.deadline, options);

        let was_early = self.history.rival_since.is_none() && cx.own.is_releasing_for(waiter.mode);
        let state = waiter.state;
        if state == WaiterState::Stalled || (self.is_fifo && state == WaiterState::Queued) {
            self.move_to(id, WaiterState::HasTurn { since: now });
        }
        if self.is_fifo {
            self.end_check(cx, id);
        } else if !was_early {
            self.max_turns = 1;
            let later: Vec<_> = self.turns.iter().skip(1).map(|turn| turn.id).collect();
            for id in later {
                if !self.followers.contains_key(&id) {
                    self.move_to(id, WaiterState::Queued);
                }
            }
        }
    }

    pub(super) fn on_notification(&mut self, cx: &mut Context<'_, T>, id: ClaimId, direct: bool) {
        let Some(waiter) = self.by_id.get_mut(&id) else { return };
        waiter.notify(cx.now);
        self.history.is_notified = true;
        if direct {
            // The store may have granted the key to this claim.
            waiter.out_of_turn_at = cx.now;
        } else if waiter.has_turn() && self.history.rival_since.is_some() {
            cx.slice.on_notification(cx.now, waiter.polls.rng.f64());
        }
    }

    pub(super) fn on_grant(&mut self, now: BootInstant, mode: Mode) {
        self.history = HolderHistory::new(now);
        // Other clients may hold the remaining permits, so their turns only double per round trip.
        self.max_turns = match mode {
            Mode::Permit { .. } => self.max_turns.saturating_add(1),
            Mode::Exclusive | Mode::Shared => usize::MAX,
        };
    }

    /// Whether the waiters that are next need a claim in `mode` to end.
    pub(super) fn waits_for(&self, mode: Mode) -> bool {
        mode != Mode::Shared || self.with_turns().next().is_none_or(|(_, next)| next.mode != mode)
    }

    /// Records that one of the client's claims no longer keeps the key.
    pub(super) fn on_release(&mut self, cx: &mut Context<'_, T>) {
        self.history.rival_since = None;
        self.max_turns = self.max_turns.saturating_add(1);
        self.wake_turns(cx);
    }

    /// Makes the attempts due for which there is room. A FIFO store notifies the next waiter itself.
    pub(super) fn wake_turns(&mut self, cx: &mut Context<'_, T>) {
        if self.is_fifo {
            return;
        }
        // The oldest waiter may be stalled, and have no subscription.
        let oldest = self.by_id.keys().next().copied();
        for id in self.turns.iter().map(|turn| turn.id).chain(oldest) {
            if let Some(waiter) = self.by_id.get_mut(&id)
                && !waiter.is_notified
                && !self.followers.contains_key(&id)
                && cx.own.room(waiter.mode) > 0
            {
                waiter.notify(cx.now);
                cx.woken.push(waiter.handle.clone());
            }
        }
    }

    pub(super) fn on_giving_up(&mut self, cx: &Context<'_, T>, departure: Departure) {
        if departure.is_wasted || !self.has_long_holder(cx, departure.age) {
            self.overload.on_giving_up(cx.now, departure);
        }
    }

    /// Whether this waiter would be next, so that the key could lose a hand-over if it gave up now.
    pub(super) fn would_waste_turn(&self, cx: &Context<'_, T>, id: ClaimId) -> bool {
        let Some(waiter) = self.by_id.get(&id) else { return false };
        // On a FIFO store, a waiter also sends an attempt whenever the one before it gives up.
        let may_be_granted = waiter.attempt.is_some() && !self.is_fifo;
        if !may_be_granted && self.has_long_holder(cx, cx.now.since(waiter.arrived)) {
            return false;
        }
        (waiter.has_turn() && !self.has_place_before(id)) || self.by_id.keys().next() == Some(&id)
    }

    /// Whether a waiter of this `age` has spent most of its wait behind the current holder. If it gives
    /// up, the length of the queue is not the cause.
    fn has_long_holder(&self, cx: &Context<'_, T>, age: Duration) -> bool {
        // A FIFO store notifies only the next waiter, so the holder may have changed unseen.
        let is_seen = !self.is_fifo || self.history.held_for() > cx.passage_time();
        is_seen && cx.now.since(self.history.holder_since) > age / 2
    }
}
