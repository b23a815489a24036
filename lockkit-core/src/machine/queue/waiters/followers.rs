//! The waiters that are stored directly behind another claim of their client, in a
//! [chain](crate::machine::queue::chain).

use super::{Context, Waiters};
use crate::machine::queue::{ClaimId, Link};

impl<T: Clone> Waiters<T> {
    /// Wakes the waiter behind the claim with this `fence`, if there is one.
    pub(crate) fn wake_follower(&self, cx: &mut Context<'_, T>, fence: u64) {
        let mut waiters = self.turns.iter().filter_map(|turn| self.by_id.get(&turn.id));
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
