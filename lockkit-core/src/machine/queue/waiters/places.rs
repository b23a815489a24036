//! On a FIFO store, a turn is a *place* in the store's queue.
//!
//! Each waiter has its own place, which is strict FIFO, until the client is *backlogged*: it has many
//! waiters, or they keep giving up while others arrive. A long queue would slow down the store, and a
//! place that is abandoned at the front costs the key a hand-over. Until it has no waiter left and none has
//! given up for a while, a backlogged client therefore follows two rules:
//!
//! - **It keeps one *run* of places**, and withdraws the others from the end. A run has one place, up to two
//!   per permit, or as many as a [chain](crate::machine::queue::chain) serves in a few round trips.
//!   The next run is taken at once, when no place is left, or the client holds the key and has used half
//!   of them. Readers cost no hand-overs among themselves, so they do not count. They do wait for the next
//!   run once this one is complete.
//! - **Its places belong to the client.** A granted claim goes to the oldest waiter that can use it, and a
//!   caller that gives up leaves its place to another waiter. Both [exchange](crate::machine::exchange)
//!   the claims of two callers.
//!
//! A caller that can use no other claim relies on the [choice](super::turns) of who gets the next place.

use std::mem::swap;

use super::{Context, HAND_OVER_ROUND_TRIPS, Waiters};
use crate::machine::NEVER;
use crate::machine::queue::ClaimId;
use crate::machine::queue::own::capacity;
use crate::machine::queue::pace::{Demand, Pace};
use crate::machine::queue::waiter::{Waiter, WaiterState};
use crate::machine::timing::TICK;
use crate::types::{BootInstant, Mode};

/// A client with more waiters for a key is backlogged.
const MAX_WAITERS_IN_ORDER: usize = 32;

/// A chain lasts for this many round trips. A change of client then costs a fifth of the time.
const RUN_ROUND_TRIPS: u32 = 8;

/// On etcd, taking the place of a permit can last longer than a hold and its hand-over.
const PLACES_PER_PERMIT: usize = 2;

#[derive(Debug)]
pub(super) struct Places {
    pub(super) is_backlogged: bool,
    /// The number of places, apart from those of readers.
    pub(super) counted: usize,
    taken: u64,
    /// The length of the latest run. A shorter one begins only when this one has been used.
    run: usize,
    pub(super) pace: Pace,
    /// The number of the latest place that was taken during a rest.
    check: Option<u64>,
    /// The waiter whose timer ends the rest, and when.
    alarm: Option<(ClaimId, BootInstant)>,
}

impl Places {
    pub(super) fn new(now: BootInstant) -> Self {
        let pace = Pace::new(now);
        Self { is_backlogged: false, counted: 0, taken: 0, run: 1, pace, check: None, alarm: None }
    }

    pub(super) fn alarm_for(&self, id: ClaimId) -> BootInstant {
        self.alarm.filter(|(waiter, _)| *waiter == id).map_or(NEVER, |(_, at)| at)
    }

    pub(super) fn next_number(&mut self) -> u64 {
        self.taken += 1;
        self.taken
    }
}

impl<T: Clone> Waiters<T> {
    /// Whether another claim has an earlier place.
    pub(crate) fn has_place_before(&self, id: ClaimId) -> bool {
        self.is_fifo && self.is_behind_turn(id)
    }

    pub(super) fn adjust_places(&mut self, cx: &mut Context<'_, T>) {
        self.places.is_backlogged |=
            self.by_id.len() > MAX_WAITERS_IN_ORDER || self.overload.is_oversubscribed(cx.now);
        if !self.places.is_backlogged {
            while let Some(&id) = self.queued.first() {
                self.give_turn(cx, id, cx.now);
            }
            return;
        }

        while let Some((id, last)) = self.last_excess_place(cx)
            && last.can_withdraw
            && !self.keeps_checking(cx, last)
        {
            self.withdraw(cx, id);
        }
        self.take_run(cx);
    }

    fn run_length(&self, cx: &Context<'_, T>, waiter: &Waiter<T>) -> usize {
        let longest = self.places.pace.longest_run();
        match waiter.mode {
            Mode::Permit { .. } => {
                capacity(waiter.mode).saturating_mul(longest.min(PLACES_PER_PERMIT))
            }
            _ if waiter.can_follow => cx.holds_in(cx.round_trip * RUN_ROUND_TRIPS).min(longest),
            mode => capacity(mode),
        }
    }

    /// The last place, if the client has more than one run.
    fn last_excess_place(&self, cx: &Context<'_, T>) -> Option<(ClaimId, &Waiter<T>)> {
        if self.places.counted <= self.places.run {
            return None;
        }
        let (id, last) = self.with_turns().rfind(|(_, last)| last.mode != Mode::Shared)?;
        (self.places.counted > self.run_length(cx, last)).then_some((id, last))
    }

    fn take_run(&mut self, cx: &mut Context<'_, T>) {
        let left = self.places.counted;
        let is_holding = cx.own.holders().next().is_some();
        let alarm = self.places.alarm.take();
        while let Some((id, next)) = self.next_waiter(cx) {
            if next.mode == Mode::Shared {
                // Otherwise readers would pass each skipped writer, and follow every place of every client.
                if self.places.counted >= self.places.run {
                    return;
                }
                self.place_readers(cx, id);
                continue;
            }

            let length = self.run_length(cx, next);
            let is_due = left == 0 || (is_holding && left <= length / 2);
            // A single place is taken behind the release, which its request would otherwise delay.
            let is_chained = next.can_follow && self.places.pace.longest_run() > 1;
            let awaits_release = length == 1 && !is_chained && cx.own.has_whole_key();
            if !is_due || awaits_release || self.places.counted >= length {
                return;
            }
            if self.places.pace.is_resting(cx.now) {
                return self.rest(cx, id, alarm);
            }
            self.places.run = length;
            self.give_turn(cx, id, cx.now);
        }
    }

    /// Gives a place to the reader `first`. On an oversubscribed key, the readers that are close behind it
    /// go with it, because each further group would cost the writers a hand-over.
    fn place_readers(&mut self, cx: &mut Context<'_, T>, first: ClaimId) {
        let reach = if self.overload.is_oversubscribed(cx.now) { MAX_WAITERS_IN_ORDER } else { 1 };
        let close: Vec<_> = self.queued.range(first..).take(reach).copied().collect();
        for id in close {
            if self.by_id.get(&id).is_some_and(|waiter| waiter.mode == Mode::Shared) {
                self.give_turn(cx, id, cx.now);
            }
        }
    }

    /// Lets the `next` waiter check the key if that is due. Otherwise sets an alarm, which replaces `old`.
    fn rest(
        &mut self,
        cx: &mut Context<'_, T>,
        next: ClaimId,
        old: Option<(ClaimId, BootInstant)>,
    ) {
        if self.places.counted > 0 {
            return;
        }
        let at = self.places.pace.next_place_at();
        if cx.now >= at {
            self.give_turn(cx, next, cx.now);
            self.places.check = Some(self.places.taken);
            return;
        }

        let Some((oldest, waiter)) = self.queued().next() else { return };
        if old != Some((oldest, at)) {
            cx.woken.push(waiter.handle.clone());
        }
        self.places.alarm = Some((oldest, at));
    }

    /// Withdraws the place of `id`, which has been refused, if it was only a check.
    pub(super) fn end_check(&mut self, cx: &mut Context<'_, T>, id: ClaimId) {
        let Some(waiter) = self.by_id.get(&id) else { return };
        if self.places.check.take_if(|check| *check == waiter.place).is_some()
            && self.places.pace.is_resting(cx.now)
            && waiter.can_withdraw
            && let Some(demand) = self.demand(cx)
        {
            self.places.pace.on_check(cx.now, demand);
            self.withdraw(cx, id);
        }
    }

    fn demand(&self, cx: &Context<'_, T>) -> Option<Demand> {
        let grant_time = cx.hold_time + cx.round_trip * HAND_OVER_ROUND_TRIPS;
        Some(Demand { patience: self.overload.patience(cx.now)?, grant_time })
    }

    /// Adjusts the pace to a waiter that has left.
    pub(super) fn record_wait(
        &mut self,
        cx: &Context<'_, T>,
        waiter: &Waiter<T>,
        is_granted: bool,
    ) {
        let WaiterState::HasTurn { since } = waiter.state else { return };
        if !self.places.is_backlogged || waiter.mode == Mode::Shared {
            return;
        }

        let wait = cx.now.since(since);
        let width = self.run_length(cx, waiter);
        let was_free = is_granted && self.places.check == Some(waiter.place);
        match self.demand(cx) {
            Some(demand) if !is_granted => self.places.pace.on_abandon(cx.now, wait, width, demand),
            Some(demand) if !was_free => self.places.pace.on_grant(cx.now, wait, width, demand),
            _ if is_granted => self.places.pace.on_spare_capacity(cx.now),
            _ => {}
        }
    }

    pub(super) fn withdraw(&mut self, cx: &mut Context<'_, T>, id: ClaimId) {
        if let Some(waiter) = self.move_to(id, WaiterState::Queued) {
            waiter.withdraw_at = Some(cx.now);
            waiter.link = None;
            cx.woken.push(waiter.handle.clone());
        }
    }

    /// Records that the store's queue does not have the claim of a waiter that was to be withdrawn.
    pub(crate) fn on_withdrawn(&mut self, now: BootInstant, id: ClaimId) {
        let Some(waiter) = self.by_id.get_mut(&id) else { return };
        if waiter.withdraw_at.take().is_none() {
            return;
        }
        waiter.attempt = None;
        waiter.stored_after = NEVER;
        // It may have been given another turn already.
        waiter.due = now;
        waiter.out_of_turn_at = NEVER;
        waiter.blocker_poll_at = NEVER;
        if waiter.state == WaiterState::Stalled {
            self.move_to(id, WaiterState::Queued);
        }
    }

    /// The waiter that should have the claim that was granted to `id`, if that is another one.
    pub(crate) fn recipient(&self, cx: &Context<'_, T>, id: ClaimId) -> Option<&T> {
        if !self.places.is_backlogged {
            return None;
        }
        let granted = self.by_id.get(&id).filter(|granted| granted.profile.is_some())?;
        // A caller that will be dropped must also finish its work.
        let time = cx.hold_time + cx.round_trip + TICK;
        let (oldest, waiter) = self.by_id.iter().find(|(_, waiter)| {
            waiter.can_exchange_with(granted) && self.overload.will_stay(cx.now, waiter, time)
        })?;
        (*oldest != id).then_some(&waiter.handle)
    }

    /// The waiter that should take over the place of `id`, whose caller is giving up. That is the newest
    /// one without a place, or else the one with the last place.
    pub(crate) fn heir(&self, cx: &Context<'_, T>, id: ClaimId) -> Option<&T> {
        if !self.places.is_backlogged {
            return None;
        }
        let leaving = self.by_id.get(&id).filter(|leaving| leaving.has_turn())?;
        let is_eligible = |(_, waiter): &(ClaimId, &Waiter<T>)| {
            waiter.can_exchange_with(leaving) && cx.now < waiter.deadline
        };
        if self.last_excess_place(cx).is_none()
            && let Some((_, unplaced)) = self.queued().rev().find(is_eligible)
        {
            return Some(&unplaced.handle);
        }
        let mut behind = self.with_turns().rev().take_while(|(other, _)| *other != id);
        behind.find(is_eligible).map(|(_, last)| &last.handle)
    }

    /// Swaps the claims of two waiters. Each id stays with its caller.
    pub(crate) fn swap_claims(&mut self, first_id: ClaimId, second_id: ClaimId) {
        let (Some(mut first), Some(mut second)) = (self.remove(first_id), self.remove(second_id))
        else {
            return;
        };
        swap(&mut first.arrived, &mut second.arrived);
        swap(&mut first.deadline, &mut second.deadline);
        self.insert(first_id, second);
        self.insert(second_id, first);
    }
}
