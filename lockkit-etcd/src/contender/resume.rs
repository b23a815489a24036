//! Takes over a detached claim.
//!
//! The claim keeps its key, whose create revision is the fencing token and the queue position. Only
//! the value and the lease change. The claim must have a linger record: a client that has not
//! detached still releases with an unconditional delete, and reuses the key's name.

use std::sync::Arc;

use etcd_client::{Client, KeyValue};
use lockkit_core::{BootInstant, Deadline, Result, Resumption, Token};

use super::create::CreateReply;
use super::txn::StoredKey;
use super::{EtcdContender, HandOff};
use crate::format::claim::holders_in;
use crate::format::value;
use crate::session::Acknowledgement;

/// How many keys of the queue one request reads.
const PAGE_SIZE: i64 = 256;

impl EtcdContender {
    pub(super) async fn resume_from(
        &mut self,
        from: Token,
        deadline: Deadline,
    ) -> Result<Resumption> {
        let since = BootInstant::now();
        let stored = self.take_over(from, deadline).await?;
        let lease = match stored {
            Some(stored) => self.ensure_lease(stored, BootInstant::now(), deadline).await?,
            None => None,
        };
        if let Some(lease) = &lease {
            // As after a grant, the claim is held even if this keep-alive fails.
            let _ = lease.extend(since, deadline.at_most(deadline.short_delay())).await;
            self.revoke_detached_lease(deadline).await;
        }
        let Some((stored, lease)) = stored.zip(lease).filter(|(_, lease)| !lease.has_ended())
        else {
            self.forget_key();
            return Ok(Resumption::Gone);
        };
        let fence = u64::try_from(stored.created).ok();
        Ok(Resumption::Resumed { fence, lease: lease.validity() })
    }

    /// Writes this claim's token to the key of `from`, unless an earlier request has done so.
    async fn take_over(&mut self, from: Token, deadline: Deadline) -> Result<Option<StoredKey>> {
        let mut refused_revision = None;
        loop {
            let Some(kv) = self.find_holder(from, deadline).await? else { return Ok(None) };
            if refused_revision == Some(kv.mod_revision()) {
                // The key is unchanged, so it has no linger record.
                return Ok(None);
            }
            self.adopt(&kv);
            let created = kv.create_revision();
            if value::has_token(kv.value(), self.claim.token) {
                return Ok(Some(StoredKey { created, lease: kv.lease() }));
            }
            let lease_ref = self.shared.leases.join(self.claim.ttl, deadline).await?;
            let lease = Arc::clone(lease_ref.lease());
            self.add_lease_ref(lease_ref);
            // Like a delayed create, a delayed take-over could leave an orphaned key on the lease.
            self.detached_lease = Some(kv.lease());
            let txn = self.txns.take_over(kv.mod_revision(), lease.id());
            match self.send_create(txn, &lease, deadline).await? {
                CreateReply::Executed(response) if response.value.succeeded() => {
                    return Ok(Some(StoredKey { created, lease: lease.id() }));
                }
                CreateReply::Executed(_) => refused_revision = Some(kv.mod_revision()),
                CreateReply::LeaseLost => {}
            }
        }
    }

    /// Call this only after a successful take-over, which proves that the lease was dedicated to the
    /// key and is now empty.
    async fn revoke_detached_lease(&mut self, deadline: Deadline) {
        let Some(id) = self.detached_lease.take() else { return };
        let revoke = |client: Arc<Client>| async move { client.lease_client().revoke(id).await };
        // After a failure, the lease expires by itself.
        let _ = self.shared.endpoints.call(deadline.at_most(deadline.short_delay()), revoke).await;
    }

    /// Directs all further requests to the key `kv`.
    fn adopt(&mut self, kv: &KeyValue) {
        // The suffix from this client's pool is unused, and that of `kv` never enters the pool.
        if let Some(unused) = self.suffix.take() {
            unused.recycle();
        }
        self.hand_off = Some(HandOff::Resumed);
        self.txns.adopt(kv.key(), value::resumed(&self.claim, kv.value()));
    }

    /// Returns the key that holds the lock in this claim's mode, with `from` or this claim's token.
    async fn find_holder(&self, from: Token, deadline: Deadline) -> Result<Option<KeyValue>> {
        let keys = &self.txns.keys;
        let is_wanted = |kv: &&KeyValue| {
            keys.mode(kv.key()) == self.claim.mode
                && [from, self.claim.token].iter().any(|token| value::has_token(kv.value(), *token))
        };
        let mut queue: Vec<KeyValue> = Vec::new();
        loop {
            let min_created = queue.last().map_or(0, |last| last.create_revision() + 1);
            let options = keys.oldest_first(PAGE_SIZE).with_min_create_revision(min_created);
            let mut page = self.shared.endpoints.get(keys.base(), Some(&options), deadline).await?;
            self.shared.leases.quorum.record(Acknowledgement::new(page.sent, page.value.header()));
            queue.extend(page.value.take_kvs());
            let front = holders_in(keys, &queue);
            let found = front.iter().filter(|kv| keys.owns(kv.key())).find(is_wanted);
            if found.is_some() || front.len() < queue.len() || !page.value.more() {
                return Ok(found.cloned());
            }
        }
    }
}
