//! On a FIFO store, a turn is a *place* in the store's queue, and normally every waiter has one.
//!
//! A place that is abandoned at the front costs the key a hand-over. On an oversubscribed key, the
//! client therefore only takes the places for its next few grants, and gives up those that would reach
//! the front too late. Their callers go on waiting in the client, with their spare claims.
//!
//! Only a claim with a spare is withdrawn, and an acquire gets one if its client already has waiters for
//! the key. The callers of a first burst have none, but they give up together, which costs few grants.

use super::{Context, Waiters};
use crate::machine::queue::ClaimId;
use crate::machine::queue::overload::Departure;
use crate::machine::queue::own::capacity;
use crate::machine::queue::waiter::{Waiter, WaiterState};

/// The newest places for this many grants are never withdrawn.
const KEPT_GRANTS: usize = 2;

impl<T: Clone> Waiters<T> {
    /// Whether an earlier claim has a place.
    pub(crate) fn has_place_before(&self, id: ClaimId) -> bool {
        self.is_fifo && self.turns.first().is_some_and(|first| *first < id)
    }

    pub(super) fn take_places(&mut self, cx: &mut Context<'_, T>) {
        if !self.overload.is_oversubscribed(cx.now) {
            while let Some(&id) = self.queued.first() {
                self.give_turn(cx, id, cx.now);
            }
            return;
        }

        // Places are taken together, and only when the earlier ones no longer fill the key. Their requests
        // would otherwise delay a hand-over on the same connection.
        let Some(mode) = self.last_mode().or(self.first_mode()) else { return };
        if self.turns.len() >= cx.own.room(mode) {
            return;
        }
        while self.turns.len() < self.max_places()
            && let Some((id, _)) = self.next_waiter(cx)
        {
            self.give_turn(cx, id, cx.now);
        }
    }

    fn max_places(&self) -> usize {
        self.last_mode().map_or(1, capacity).saturating_mul(self.overload.grants_ahead())
    }

    /// Whether the client's first place has reached the front of the store's queue. If places are
    /// abandoned faster than notifications travel, only its age or the changing holders show that.
    pub(super) fn is_at_front(&self, cx: &Context<'_, T>, first: &Waiter<T>) -> bool {
        if self.history.held_for() > cx.passage_time() {
            return false;
        }
        let age = cx.now.since(first.arrived);
        first.attempt.is_some_and(|attempt| attempt.follows_notification)
            || self.served_at_age.is_some_and(|served| served.abs_diff(age) < cx.passage_time())
            || self.history.has_moved_since(cx.now - cx.hand_over_time())
            || self.overload.is_oversubscribed(cx.now)
    }

    /// Withdraws the waiters that would reach the front just as they give up, like the one that has
    /// departed. They have used half of their timeout, and have less than half of its wait left.
    /// If it was dropped, they are expected to be dropped at the same age.
    pub(super) fn withdraw_places(&mut self, cx: &mut Context<'_, T>, departure: Departure) {
        let now = cx.now;
        let is_too_late = |waiter: &Waiter<T>| {
            let age = now.since(waiter.arrived);
            let gives_up_at = if departure.was_dropped && age <= departure.age {
                waiter.deadline.min(waiter.arrived + departure.age)
            } else {
                waiter.deadline
            };
            waiter.has_spare && gives_up_at < now + age.min(departure.age / 2)
        };
        let kept = capacity(departure.mode).saturating_mul(KEPT_GRANTS);
        let older: Vec<_> = self.turns.iter().rev().skip(kept).copied().collect();
        for id in older {
            if self.by_id.get(&id).is_some_and(|waiter| is_too_late(waiter))
                && let Some(waiter) = self.move_to(id, WaiterState::Withdrawn)
            {
                cx.woken.push(waiter.handle.clone());
            }
        }
    }
}
