//! Lets the engine reserve the pinned connections for a [group](super::groups) of keys.

use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use lockkit_core::support::ClaimPool;
use lockkit_core::{BootInstant, Claim, Deadline, Mode};

use super::groups::Need;
use super::{Pool, Shared};

/// The reference is weak, because the pool refers to the core that owns this.
#[derive(Debug)]
struct PinnedPool {
    pool: Weak<Shared>,
    size: usize,
}

/// Ends the need of a group for one key when dropped.
struct KeyReservation {
    pool: Arc<Shared>,
    group: u64,
    key: u64,
}

impl Drop for KeyReservation {
    fn drop(&mut self) {
        self.pool.update(|inner| inner.state.groups.end(self.group, self.key));
    }
}

impl Pool {
    /// Tells the engine that each claim occupies one of this pool's connections.
    pub(crate) fn set_as_claim_pool(&self) {
        let pool = PinnedPool { pool: Arc::downgrade(&self.0), size: self.0.limits.shared };
        self.0.connector.core.set_claim_pool(pool);
    }
}

#[async_trait]
impl ClaimPool for PinnedPool {
    fn size(&self) -> usize {
        self.size
    }

    async fn reserve(
        &self,
        claims: &[Claim],
        deadline: BootInstant,
        waits_for_key: bool,
    ) -> Vec<Box<dyn Send>> {
        let Some(pool) = self.pool.upgrade() else { return Vec::new() };
        let needs = needs(claims, waits_for_key);
        let keys: Vec<_> = needs.iter().map(|need| need.key).collect();
        let (group, granted) =
            pool.update(|inner| inner.state.groups.add(BootInstant::now(), deadline, needs));
        // These exist before the wait, so that a cancellation removes the group.
        let reserve = |key| -> Box<dyn Send> {
            Box::new(KeyReservation { pool: Arc::clone(&pool), group, key })
        };
        let reservations = keys.into_iter().map(reserve).collect();
        // Only those reservations remove the sender without a grant.
        let _ = granted.await;
        reservations
    }
}

fn needs(claims: &[Claim], waits_for_key: bool) -> Vec<Need> {
    let need = |(index, claim): (usize, &Claim)| Need {
        // The hash by which the pool knows the claim's requests.
        key: Deadline::for_claim(claim, Duration::ZERO).rank().key.unwrap_or_default(),
        is_exclusive: claim.mode == Mode::Exclusive,
        is_leading: waits_for_key && index == 0,
    };
    claims.iter().enumerate().map(need).collect()
}
