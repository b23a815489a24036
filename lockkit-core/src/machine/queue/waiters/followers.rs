//! The waiters that are stored directly behind another claim of their client, in a
//! [chain](crate::machine::queue::chain).
//!
//! On a FIFO store, any [place](super::places) can be one. Elsewhere the client stores followers on purpose:
//!
//! - **A chain begins with a clean release**, if several callers wait and holds are short. Their attempts
//!   *join*: the first gets the key, and the store keeps the others behind it.
//! - **It has enough followers for two round trips**, so that the next one is stored in time. It ends with
//!   the client's [time slice](crate::machine::queue::time_slice).
//! - **Waiters keep their order.** Each sends its attempt after the one before it. If it still reaches the
//!   store first, its grant is *declined*: the claim is withdrawn, and no chain forms for a while.
//! - **A waiter that is about to give up gets no turn in it.** It would be first, and strand the others.
//! - **A follower either starts or is withdrawn**, because it keeps other clients out. All are withdrawn if
//!   the holder does not end cleanly, or takes much longer than expected, or none of them is next.

use std::time::Duration;

use super::{Context, Waiters};
use crate::machine::NEVER;
use crate::machine::queue::chain::MAX_CHAIN;
use crate::machine::queue::waiter::{Waiter, WaiterState};
use crate::machine::queue::{ClaimId, Link};
use crate::types::Mode;

/// Longer holds would gain less than a tenth from a chain.
const MAX_HOLD_ROUND_TRIPS: u32 = 10;

/// How far ahead followers are stored.
const LEAD_ROUND_TRIPS: u32 = 2;

/// How long a follower waits at most. That covers the lead and two of the longest holds.
const MAX_WAIT_ROUND_TRIPS: u32 = 24;

/// The lower bound of that time, which allows for scheduling delays.
const MIN_MAX_WAIT: Duration = Duration::from_millis(250);

/// How long no chain forms after a grant was declined. That costs two round trips, so a network that
/// always reorders the attempts takes about a tenth from the rate without chains.
const SUSPENSION_ROUND_TRIPS: u32 = 20;

impl<T> Context<'_, T> {
    /// How many waiters may have joined the client's chain, on a store without a queue.
    pub(super) fn chain_room(&self) -> usize {
        let is_holding = self.own.has_whole_key();
        let has_key = is_holding || self.own.is_releasing_for(Mode::Exclusive);
        let remaining = self.slice.remaining();
        if !self.chain.may_grow(self.now) || !has_key || remaining.is_zero() {
            return 0;
        }
        self.lead().min(self.holds_in(remaining) - usize::from(is_holding)).min(MAX_CHAIN)
    }

    /// How many followers must be ready for the chain to continue, or zero if none is worthwhile.
    fn lead(&self) -> usize {
        if self.hold_time > self.round_trip * MAX_HOLD_ROUND_TRIPS {
            return 0;
        }
        self.holds_in(self.round_trip * LEAD_ROUND_TRIPS) + 1
    }
}

impl<T: Clone> Waiters<T> {
    /// Whether the attempt of `waiter` should join the client's chain.
    pub(super) fn joins_chain(&self, cx: &Context<'_, T>, waiter: &Waiter<T>) -> bool {
        let has_company = self.turns.len() > 1 || (cx.own.has_whole_key() && cx.chain_room() > 0);
        !self.is_fifo && waiter.can_follow && waiter.has_turn() && has_company
    }

    /// Whether `waiter` is likely to give up during its attempt, while another one with a turn is not.
    pub(super) fn would_break_chain(&self, cx: &Context<'_, T>, waiter: &Waiter<T>) -> bool {
        let will_stay = |waiter| self.overload.will_stay(cx.now, waiter, cx.attempt_time());
        waiter.can_follow
            && !will_stay(waiter)
            && self.with_turns().any(|(_, other)| will_stay(other))
    }

    /// The first waiter with a turn that has not sent an attempt to join the chain.
    fn first_to_join(&self) -> Option<(ClaimId, &Waiter<T>)> {
        self.with_turns().find(|(id, waiter)| {
            !waiter.attempt.is_some_and(|attempt| attempt.joins) && !self.followers.contains_key(id)
        })
    }

    /// Wakes the waiter that may send its attempt now that those before it have.
    pub(super) fn wake_next_to_join(&mut self, cx: &mut Context<'_, T>) {
        let next = self.first_to_join();
        if let Some((id, next)) = next
            && next.can_follow
            && self.next_to_join != Some(id)
        {
            cx.woken.push(next.handle.clone());
        }
        self.next_to_join = next.map(|(id, _)| id);
    }

    /// Whether a waiter must decline its grant, because another one is next.
    pub(crate) fn has_overtaken(&self, id: ClaimId) -> bool {
        self.in_order.contains(&id) && self.in_order.first() != Some(&id)
    }

    /// Lets a waiter that gets a turn overtake the older ones that have none.
    pub(super) fn skip_to(&mut self, id: ClaimId) {
        self.in_order.retain(|other| *other >= id || !self.queued.contains(other));
    }

    pub(crate) fn on_declined_grant(&mut self, cx: &mut Context<'_, T>, id: ClaimId) {
        cx.chain.suspend(cx.now + cx.round_trip * SUSPENSION_ROUND_TRIPS);
        self.followers.remove(&id);
        self.withdraw(cx, id);
        if let Some(waiter) = self.by_id.get_mut(&id) {
            waiter.attempt = None;
        }
    }

    /// Records that a store without a queue has placed a waiter behind a claim of this client.
    pub(crate) fn on_joined(&mut self, cx: &Context<'_, T>, id: ClaimId) {
        let Some(waiter) = self.by_id.get_mut(&id) else { return };
        waiter.attempt = None;
        if waiter.withdraw_at.is_some() {
            return;
        }
        let since = if let WaiterState::HasTurn { since } = waiter.state { since } else { cx.now };
        let max_wait = MIN_MAX_WAIT.max(cx.round_trip * MAX_WAIT_ROUND_TRIPS);
        self.followers.insert(id, since + max_wait);
        waiter.due = NEVER;
        waiter.out_of_turn_at = NEVER;
        if !waiter.has_turn() {
            self.move_to(id, WaiterState::HasTurn { since });
        }
    }

    /// Withdraws the followers on a store without a queue, unless they can expect to start.
    pub(super) fn withdraw_stranded(&mut self, cx: &mut Context<'_, T>) {
        if self.followers.is_empty() {
            return;
        }
        if self.followers.values().any(|deadline| cx.now >= *deadline) || self.is_chain_idle(cx) {
            cx.chain.close();
        }
        while !cx.chain.is_open()
            && let Some((id, _)) = self.followers.pop_first()
        {
            self.withdraw(cx, id);
        }
    }

    /// Whether nothing is under way that could lead to the start of a follower.
    fn is_chain_idle(&self, cx: &Context<'_, T>) -> bool {
        let may_start = |waiter: &Waiter<T>| {
            waiter.attempt.is_some()
                || waiter.link.is_some_and(|link| cx.chain.admits(cx.now, link))
        };
        cx.own.count() == 0 && !self.with_turns().any(|(_, waiter)| may_start(waiter))
    }

    /// Lets the next places of a backlogged client send an attempt, if their links may expire too early.
    /// Otherwise each would wait for the store, which makes the links behind it expire too.
    pub(crate) fn refresh_links(&mut self, cx: &mut Context<'_, T>) {
        if !self.places.is_backlogged {
            return;
        }
        let mut latest_start = cx.now;
        for turn in self.turns.iter().take(cx.lead()) {
            // A hold may take twice as long as expected.
            latest_start = latest_start + cx.hold_time * 2;
            if let Some(waiter) = self.by_id.get_mut(&turn.id)
                && waiter.link.is_some_and(|link| link.expires <= latest_start)
            {
                waiter.due = waiter.due.min(cx.now);
                cx.woken.push(waiter.handle.clone());
            }
        }
    }

    /// Wakes the waiter behind the claim with this `fence`, if there is one.
    pub(crate) fn wake_follower(&self, cx: &mut Context<'_, T>, fence: u64) {
        let mut waiters = self.with_turns().map(|(_, waiter)| waiter);
        let follower = waiters.find(|each| each.link.is_some_and(|link| link.predecessor == fence));
        cx.woken.extend(follower.map(|follower| follower.handle.clone()));
    }

    pub(crate) fn set_link(&mut self, id: ClaimId, link: Option<Link>) {
        if let Some(waiter) = self.by_id.get_mut(&id)
            && waiter.withdraw_at.is_none()
        {
            waiter.link = link;
        }
    }
}
