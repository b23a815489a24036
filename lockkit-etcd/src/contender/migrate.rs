//! Moves the key of a claim from a retired lease to a new lease. A lease is retired when it may
//! carry an orphaned key, which keep-alives would otherwise preserve.
//!
//! That is the case after a create with an unknown outcome, or a release that has failed for a TTL.
//! The lease's other claims, up to 1,000, are then rewritten. They are lost if that takes about a
//! TTL.

use std::sync::Arc;

use lockkit_core::{BootInstant, Deadline, Result};

use super::EtcdContender;
use super::txn::StoredKey;
use crate::session::{LeaseRef, ServerLease};

impl EtcdContender {
    /// Extends the lease to which the key will move, if it has to. A renewal does this beside its
    /// other requests, so that only the move itself follows them.
    pub(super) async fn prepare_move(&self, since: BootInstant, deadline: Deadline) {
        if !self.lease_refs.iter().all(|lease_ref| lease_ref.lease().is_retired()) {
            return;
        }
        let deadline = leaving_half(deadline);
        // `ensure_lease` reports any failure.
        if let Ok(lease_ref) = self.shared.leases.join(self.claim.ttl, deadline).await {
            let _ = lease_ref.lease().extend(since, deadline).await;
        }
    }

    /// Returns the lease of the claim's key, or `None` if the key no longer exists.
    ///
    /// A key on a retired lease is moved first. The move is postponed if it might not finish by
    /// `deadline`, because after an interrupted move the key could be on either lease. The holder's
    /// deadline is based on no request that was sent after `since`.
    pub(super) async fn ensure_lease(
        &mut self,
        mut stored: StoredKey,
        since: BootInstant,
        deadline: Deadline,
    ) -> Result<Option<Arc<ServerLease>>> {
        loop {
            self.stored = Some(stored);
            let usable = |lease: &&Arc<ServerLease>| !lease.is_retired();
            if let Some(lease) = self.lease(stored.lease).filter(usable).map(Arc::clone) {
                // The key's lease is now known, so the other candidates can be dropped.
                if self.lease_refs.len() > 1 {
                    self.lease_refs.retain(|lease_ref| lease_ref.lease().id() == lease.id());
                }
                return Ok(Some(lease));
            }
            // Do not use the old lease while the outcome of an earlier move is unknown: that move
            // could detach the key from the lease on which the holder's deadline is based.
            let only =
                if self.lease_refs.len() == 1 { self.lease(stored.lease).cloned() } else { None };
            let fallback = || only.clone().filter(|lease| lease.is_extendable());
            let latency = self.shared.endpoints.expected_latency();
            let old = fallback();
            let join_by = if old.is_some() { leaving_half(deadline) } else { deadline };
            let joined = self.join_longer_lease(since, join_by).await;
            // If etcd is out of space, the failed grant has made the old lease extendable again.
            let lease_ref = match (joined, old.or_else(fallback)) {
                (Ok(_), Some(old)) if deadline.remaining() < latency => return Ok(Some(old)),
                (Err(_), Some(old)) => return Ok(Some(old)),
                (joined, _) => joined?,
            };
            let lease = Arc::clone(lease_ref.lease());
            self.add_lease_ref(lease_ref);
            let moved = self.txn(self.txns.move_to_lease(stored, lease.id(), None), deadline).await;
            let moved = match moved {
                Ok(response) => self.txns.parse_move(&response.value, stored, lease.id())?,
                Err(error) => {
                    if error.is_lease_not_found() {
                        lease.mark_lost();
                    }
                    let is_full = error.is_out_of_space() && !error.in_doubt;
                    let Some(old) = only.filter(|old| is_full && !old.has_ended()) else {
                        return Err(error.into());
                    };
                    // The move was not applied, unless it was the write that exceeded the quota.
                    match self.read_own_key(deadline).await? {
                        Some(current) if current.lease != lease.id() => {
                            self.drop_lease_ref(lease.id());
                            old.restart_grace_period();
                            return Ok(Some(old));
                        }
                        current => current,
                    }
                }
            };
            match moved {
                Some(current) if current.lease == lease.id() => {
                    self.stored = Some(current);
                    self.lease_refs.retain(|lease_ref| lease_ref.lease().id() == lease.id());
                    return Ok(Some(lease));
                }
                // A delayed earlier move was applied first.
                Some(current) => stored = current,
                None => {
                    self.stored = None;
                    return Ok(None);
                }
            }
        }
    }

    /// Joins a lease that lasts as long as every lease on which the holder's deadline may be based.
    async fn join_longer_lease(&self, since: BootInstant, deadline: Deadline) -> Result<LeaseRef> {
        let lease_ref = self.shared.leases.join(self.claim.ttl, deadline).await?;
        let latest = self.lease_refs.iter().map(|old| old.lease().validity().sent).max();
        if let Some(latest) = latest {
            lease_ref.lease().outlast(latest.min(since), deadline).await?;
        }
        Ok(lease_ref)
    }
}

/// The deadline of a step that leaves time to move, or to fall back to the old lease.
fn leaving_half(deadline: Deadline) -> Deadline {
    deadline.at_most(deadline.remaining() / 2)
}
