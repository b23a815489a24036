//! One waiter of a key, and the time of its next attempt.

use super::Link;
use super::poll::PollSchedule;
use crate::machine::exchange::Profile;
use crate::machine::{Machine, NEVER};
use crate::types::{BootInstant, Mode};

#[derive(Debug)]
pub(super) struct Waiter<T> {
    pub(super) handle: T,
    pub(super) mode: Mode,
    pub(super) arrived: BootInstant,
    pub(super) deadline: BootInstant,
    /// Set if its caller can exchange claims with others.
    pub(super) profile: Option<Box<Profile>>,
    /// On a FIFO store, its position among the places that the client has taken. Otherwise zero.
    pub(super) place: u64,
    /// The store has issued the claim's fencing token after this time, if it has the claim at all.
    pub(super) stored_after: BootInstant,
    pub(super) can_follow: bool,
    /// From its latest attempt, unless it has sent or is about to send another request.
    pub(super) link: Option<Link>,
    pub(super) can_withdraw: bool,
    /// Set until it has left the store's queue: when the request for that is due.
    pub(super) withdraw_at: Option<BootInstant>,
    pub(super) state: WaiterState,
    pub(super) attempt: Option<PendingAttempt>,
    /// When its next attempt is due, if it has a turn.
    pub(super) due: BootInstant,
    /// When its next attempt is due in any case, because the other waiters may be waiting for it.
    pub(super) out_of_turn_at: BootInstant,
    /// When its next attempt is due if it has no turn. See [`PollSchedule::reentry_at`].
    pub(super) reentry_at: BootInstant,
    /// The same, for a waiter that may be blocking those with a turn.
    pub(super) blocker_poll_at: BootInstant,
    /// Whether the key has been released since its last attempt was sent.
    pub(super) is_notified: bool,
    pub(super) polls: PollSchedule,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WaiterState {
    /// It waits for a turn.
    Queued,
    HasTurn {
        since: BootInstant,
    },
    /// Its requests are slow or failing. It retries by itself, and does not hold up the others.
    Stalled,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct PendingAttempt {
    pub(super) stalls_at: BootInstant,
    /// Whether the client's own claims left room for it when it was sent.
    pub(super) had_room: bool,
    /// Whether it joins the client's chain.
    pub(super) joins: bool,
}

impl<T> Waiter<T> {
    pub(super) fn new(now: BootInstant, machine: &mut Machine, handle: T) -> Self {
        let arrived = machine.history.started;
        let deadline = machine.acquire_deadline;
        let mut polls = PollSchedule::new(machine.options.poll, machine.rng.fork());
        Self {
            handle,
            mode: machine.options.mode,
            arrived,
            deadline,
            profile: Profile::of(&machine.options),
            place: 0,
            stored_after: if machine.history.has_attempted { arrived } else { NEVER },
            can_follow: machine.options.can_follow(),
            link: None,
            can_withdraw: machine.options.can_withdraw,
            withdraw_at: None,
            state: WaiterState::Queued,
            attempt: None,
            due: NEVER,
            // An attempt that is already waiting for admission goes ahead.
            out_of_turn_at: machine.history.queued_since.unwrap_or(NEVER),
            reentry_at: polls.reentry_at(now, deadline, &machine.options),
            blocker_poll_at: NEVER,
            is_notified: false,
            polls,
        }
    }

    pub(super) fn notify(&mut self, now: BootInstant) {
        self.due = self.due.min(now);
        self.is_notified = true;
    }

    /// A caller's fencing token must be above those of all grants before its call. Only exclusive claims
    /// start in the order of their tokens, so a permit must have been stored during that call.
    pub(super) fn can_exchange_with(&self, other: &Self) -> bool {
        let keeps_order = self.mode == Mode::Exclusive
            || (self.arrived <= other.stored_after && other.arrived <= self.stored_after);
        self.profile.is_some() && self.profile == other.profile && keeps_order
    }

    pub(super) fn has_turn(&self) -> bool {
        matches!(self.state, WaiterState::HasTurn { .. })
    }

    /// The client's pause takes at most half of the time that the waiter has left.
    pub(super) fn next_attempt_at(&self, pause_end: BootInstant) -> BootInstant {
        if let Some(at) = self.withdraw_at {
            return at;
        }
        let at = match self.state {
            WaiterState::Queued => self.reentry_at.min(self.blocker_poll_at),
            // Readers need no pause, because a waiting writer blocks them.
            _ if self.mode == Mode::Shared => self.due,
            _ => pause_end.clamp(self.due, self.due + self.deadline.since(self.due) / 2),
        };
        at.min(self.out_of_turn_at)
    }
}
