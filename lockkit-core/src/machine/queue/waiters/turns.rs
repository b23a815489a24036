//! Gives turns to the waiters of a key.
//!
//! Turns go to the oldest waiters, except that one that [cannot use a turn](super::super::overload) is skipped
//! while another can. A skipped waiter keeps its position. If no waiter of an oversubscribed key is
//! likely to have enough time, the newest gets the turn.
//!
//! As many waiters have a turn as can hold the key together. After a refusal only one has, so a
//! hand-over costs one attempt per client. A grant lets the others follow. On a FIFO store, the number
//! of turns is that of the [places](super::places) instead, and in a chain, that of its
//! [followers](super::followers).

use std::time::Duration;

use super::{Context, Waiters};
use crate::machine::NEVER;
use crate::machine::queue::overload::has_time;
use crate::machine::queue::waiter::{Waiter, WaiterState};
use crate::machine::queue::{Action, ClaimId, NextAttempt, Prospect};
use crate::machine::timing::{DEFAULT_POLL_MIN, TICK};
use crate::types::{BootInstant, Mode};

impl<T> Context<'_, T> {
    /// How long it takes until an attempt that is due now has its response.
    pub(super) fn attempt_time(&self) -> Duration {
        self.slice.pause_end().since(self.now) + self.round_trip + TICK
    }
}

impl<T: Clone> Waiters<T> {
    /// Returns the next attempt of a waiter.
    pub(crate) fn next_attempt(
        &mut self,
        cx: &mut Context<'_, T>,
        id: ClaimId,
    ) -> Option<NextAttempt> {
        self.skip_if_out_of_time(cx, id);
        self.assign_turns(cx);

        let waiter = self.by_id.get(&id)?;
        if waiter.link.is_some_and(|link| cx.chain.admits(cx.now, link)) {
            return Some(NextAttempt { action: Action::Follow, ..NextAttempt::at(cx.now) });
        }

        let pause_end = cx.slice.pause_end();
        let has_room = cx.own.room(waiter.mode) > 0;
        let is_unopposed = !self.is_fifo && !self.has_rival() && pause_end <= waiter.due;
        let prospect = if waiter.has_turn() && has_room && is_unopposed {
            Prospect::Free
        } else if waiter.is_notified {
            Prospect::Race
        } else {
            Prospect::Poll
        };
        let follower_deadline = self.followers.get(&id).copied();
        let stalls_at = match waiter.attempt {
            Some(attempt) if waiter.state != WaiterState::Stalled => attempt.stalls_at,
            _ => follower_deadline.unwrap_or(NEVER),
        };
        // A first attempt that expects a free key would cost a follower another round trip.
        let is_behind_own = if waiter.can_follow {
            !has_room || self.is_behind_turn(id)
        } else {
            !has_room && !self.is_fifo
        };
        let action = if waiter.withdraw_at.is_some() {
            Action::Withdraw
        } else if self.joins_chain(cx, waiter) {
            Action::Join
        } else {
            Action::Attempt
        };
        let joins_later = action == Action::Join && self.next_to_join != Some(id);
        Some(NextAttempt {
            at: if follower_deadline.is_some() || joins_later {
                NEVER
            } else {
                waiter.next_attempt_at(pause_end)
            },
            action,
            prospect,
            is_blocked: waiter.state == WaiterState::Queued || is_behind_own,
            overlap: None,
            stalls_at: stalls_at.min(self.places.alarm_for(id)),
        })
    }

    /// Takes the turn from a waiter whose attempt is due, if its grant would come too late.
    fn skip_if_out_of_time(&mut self, cx: &Context<'_, T>, id: ClaimId) {
        let Some(waiter) = self.by_id.get(&id) else { return };
        let is_due = waiter.has_turn() && waiter.attempt.is_none() && waiter.due <= cx.now;
        if is_due
            && !self.is_fifo
            && !self.followers.contains_key(&id)
            && !self.is_harmless(cx, waiter)
            && !self.overload.will_stay(cx.now, waiter, cx.attempt_time())
            && self.first_able(cx).is_some()
        {
            self.overload.on_end_of_turn(cx.now, waiter.state);
            self.move_to(id, WaiterState::Queued);
        }
    }

    /// Whether a waiter may have a turn that it cannot use. A reader takes nothing from other readers,
    /// but it does delay the writers of an oversubscribed key.
    fn is_harmless(&self, cx: &Context<'_, T>, waiter: &Waiter<T>) -> bool {
        waiter.mode == Mode::Shared && !self.overload.is_oversubscribed(cx.now)
    }

    pub(crate) fn assign_turns(&mut self, cx: &mut Context<'_, T>) {
        if self.is_fifo {
            self.adjust_places(cx);
        } else {
            self.withdraw_stranded(cx);
            // The client's own release wakes the next waiter, so it only polls in case the lock is lost.
            let can_rest = cx.own.has_whole_key() && !self.waits_in_session;
            while let Some((id, can_follow)) = self.next_compatible(cx) {
                let rests = can_rest && !(can_follow && cx.chain_room() > 0);
                let due = if rests { cx.now + DEFAULT_POLL_MIN } else { cx.now };
                self.skip_to(id);
                self.give_turn(cx, id, due);
            }
            self.wake_next_to_join(cx);
        }

        if let Some(first) = self.first_turn().and_then(|id| self.by_id.get_mut(&id))
            && let Some(poll_at) = first.polls.on_becoming_first(cx.now)
        {
            first.due = first.due.min(poll_at);
            cx.woken.push(first.handle.clone());
        }
    }

    pub(super) fn give_turn(&mut self, cx: &mut Context<'_, T>, id: ClaimId, due: BootInstant) {
        if let Some(waiter) = self.move_to(id, WaiterState::HasTurn { since: cx.now }) {
            waiter.due = due;
            waiter.is_notified = false;
            cx.woken.push(waiter.handle.clone());
        }
    }

    /// The last of the waiters that the next one would join.
    fn last_with_turn(&self) -> Option<&Waiter<T>> {
        self.with_turns().next_back().map(|(_, last)| last)
    }

    /// The next waiter and whether it can follow, if it can hold the key together with those that have a
    /// turn, or in a chain with them.
    fn next_compatible(&self, cx: &Context<'_, T>) -> Option<(ClaimId, bool)> {
        let last = self.last_with_turn();
        if let Some(last) = last {
            let room = if last.can_follow { cx.chain_room() } else { cx.own.room(last.mode) };
            if self.turns.len() >= room.min(self.max_turns) {
                return None;
            }
        }
        let (id, next) = self.next_waiter(cx)?;
        let fits =
            last.is_none_or(|last| last.mode == next.mode && last.can_follow == next.can_follow);
        (fits && !self.would_break_chain(cx, next)).then_some((id, next.can_follow))
    }

    /// The queued waiter that gets the next turn.
    pub(super) fn next_waiter(&self, cx: &Context<'_, T>) -> Option<(ClaimId, &Waiter<T>)> {
        let oldest = self.queued().next()?;
        let joins_readers = self.last_with_turn().is_some_and(|last| last.mode == Mode::Shared);
        if joins_readers && self.is_harmless(cx, oldest.1) {
            return Some(oldest);
        }
        if let Some(able) = self.first_able(cx) {
            return Some(able);
        }
        if self.overload.is_oversubscribed(cx.now) {
            self.queued().next_back()
        } else {
            Some(oldest)
        }
    }

    /// The oldest queued waiter that can use a turn.
    fn first_able(&self, cx: &Context<'_, T>) -> Option<(ClaimId, &Waiter<T>)> {
        let time = self.overload.turn_time(cx.now, cx.attempt_time());
        // When a burst of waiters times out, a search for each of them would take quadratic time.
        let (latest, _) = self.deadlines.last()?;
        if !has_time(cx.now, *latest, time) {
            return None;
        }
        self.queued().find(|(_, waiter)| self.overload.will_stay(cx.now, waiter, time))
    }

    pub(super) fn queued(&self) -> impl DoubleEndedIterator<Item = (ClaimId, &Waiter<T>)> {
        self.queued.iter().filter_map(|id| Some((*id, self.by_id.get(id)?.as_ref())))
    }
}
