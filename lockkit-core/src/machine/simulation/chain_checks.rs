//! Assertions on the claims that start without a response from the store.

use super::client::Client;
use super::{TTL, World};
use crate::machine::Grant;
use crate::types::{BootInstant, Mode};

/// What the schedules must cover.
pub(super) const SITUATIONS: [&str; 6] =
    ["followed", "followed after a wipe", "withdrew", "detached", "interrupted", "max_hold"];

#[derive(Default)]
pub(super) struct ChainLog {
    /// When the store last lost every claim.
    pub(super) wiped_at: Option<BootInstant>,
    /// The processes that have had evidence of a lost claim, and when.
    pub(super) losses: Vec<(usize, BootInstant)>,
    /// The process and the fencing token of each holder.
    grants: Vec<(usize, Option<u64>)>,
    /// The fencing token of the latest exclusive holder.
    last_fence: Option<u64>,
}

/// Guarantees 1 and 5 do not apply to a claim that a wipe may have removed.
pub(super) fn record_wipe(clients: &mut [Client], world: &World<'_>) {
    if world.chains.wiped_at == Some(world.now) {
        for client in clients.iter_mut().filter(|client| client.script.start_at <= world.now) {
            client.observed.evicted_at = Some(world.now);
        }
    }
}

/// Every claim that the store still has before a holder's must have ended, with nothing outstanding.
pub(super) fn check_predecessors(clients: &[Client], world: &World<'_>) {
    let holders = clients.iter().filter(|client| {
        let is_exclusive = client.script.options.mode == Mode::Exclusive;
        is_exclusive && client.holds(world.now) && client.observed.evicted_at.is_none()
    });
    for holder in holders {
        for earlier in world.store.before(holder.id, world.now).map(|id| &clients[id]) {
            assert!(
                earlier.script.process == holder.script.process && earlier.has_ended(world.now),
                "guarantee 1: a follower has started before its predecessor ended"
            );
        }
    }
}

impl Client {
    pub(super) fn check_follow(&self, world: &mut World<'_>, place: Grant) {
        let sent = place.lease.sent;
        let is_after_loss = |(process, at): &(usize, BootInstant)| {
            *process == self.script.process && sent <= *at && *at < world.now
        };
        assert!(
            !world.chains.losses.iter().any(is_after_loss),
            "guarantee 18: a follower has started although its process knows of a loss"
        );
        assert!(world.now < sent + TTL / 3, "guarantee 4: a follower's claim was not verified");

        let is_later = |(process, fence): &(usize, Option<u64>)| {
            *process == self.script.process && *fence > place.fence
        };
        assert!(
            !world.chains.grants.iter().any(is_later),
            "guarantee 6: a follower has started after a later claim"
        );

        world.log.covered.insert("followed");
        if world.chains.wiped_at >= Some(sent) {
            world.log.covered.insert("followed after a wipe");
        }
    }

    pub(super) fn check_fence(&self, world: &mut World<'_>, fence: Option<u64>) {
        world.chains.grants.push((self.script.process, fence));
        if self.script.options.mode == Mode::Exclusive && world.chains.wiped_at.is_none() {
            let last = std::mem::replace(&mut world.chains.last_fence, fence);
            assert!(last < fence, "guarantee 6: a fencing token is out of order");
        }
    }
}
