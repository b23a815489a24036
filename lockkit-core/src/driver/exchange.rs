//! Moves callers between the claims of one key, as its [queue](crate::machine::queue) decides.
//!
//! An acquire future knows its caller by the token of the claim that it began with. It learns of a move
//! from the claim that the caller has left, when it is next polled or dropped.

use std::mem::swap;
use std::sync::{Arc, Weak};

use super::LiveClaim;
use super::claim::State;
use super::queue::QueueEntry;
use crate::machine::Machine;
use crate::machine::queue::{KeyQueue, Member};
use crate::types::{BootInstant, Token};

/// A caller that has left a claim, and does not know yet.
pub(super) struct Move {
    caller: Token,
    to: Arc<LiveClaim>,
}

impl State {
    /// Returns the claim that `caller` has moved to. It may have come back since, so its moves must be
    /// followed in order.
    pub(super) fn take_move(&mut self, caller: Token) -> Option<Arc<LiveClaim>> {
        let index = self.moves.iter().position(|each| each.caller == caller)?;
        Some(self.moves.remove(index).to)
    }

    fn record_move(&mut self, to: &Arc<LiveClaim>) {
        self.moves.push(Move { caller: self.caller_id, to: Arc::clone(to) });
        // The place in the admission queue has the deadline of the caller.
        self.queued = None;
    }
}

impl LiveClaim {
    /// Passes a claim that has just been granted to the waiter that is next.
    pub(super) fn pass_to_recipient(self: &Arc<Self>, state: &mut State, now: BootInstant) {
        self.exchange(state, now, |queue, member, machine| queue.recipient(now, member, machine));
    }

    /// Passes the claim of a caller that is giving up to another waiter, to keep its place.
    pub(super) fn pass_to_heir(self: &Arc<Self>, state: &mut State, now: BootInstant) {
        self.exchange(state, now, |queue, member, _| queue.heir(now, member));
    }

    /// Nothing happens if the other claim is locked, because two claims could be waiting for each other.
    /// That costs at most one place, or serves one caller out of order.
    fn exchange(
        self: &Arc<Self>,
        ours: &mut State,
        now: BootInstant,
        select: impl FnOnce(&mut KeyQueue<Weak<Self>>, &Member, &Machine) -> Option<Weak<Self>>,
    ) -> Option<()> {
        // A caller that polls a request itself cannot be moved.
        if ours.handoff_at.is_some() {
            return None;
        }
        let QueueEntry { queue, member } = ours.queue_entry.as_mut()?;
        let mut queue = queue.lock();
        let other = select(&mut queue, member, &ours.machine)?.upgrade()?;
        let mut guard = other.state.try_lock().filter(|theirs| theirs.handoff_at.is_none())?;
        let theirs = &mut *guard;
        let their_member = &mut theirs.queue_entry.as_mut()?.member;
        if !queue.exchange((member, &mut ours.machine), (their_member, &mut theirs.machine)) {
            return None;
        }
        drop(queue);

        ours.record_move(&other);
        theirs.record_move(self);
        swap(&mut ours.caller_id, &mut theirs.caller_id);
        swap(&mut ours.caller_runtime, &mut theirs.caller_runtime);
        swap(&mut ours.caller, &mut theirs.caller);
        swap(&mut ours.span, &mut theirs.span);
        other.sync_timer(theirs, now, theirs.machine.next_request_at());
        ours.woken.push(Arc::downgrade(&other));
        Some(())
    }
}
