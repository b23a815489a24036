//! The per-claim operations of the in-memory backend.

use std::sync::Arc;
use std::time::Duration;

use crate::backend::{Attempt, Claim, ClaimOps, Deadline, Lease, Renewal, Resumption, Watched};
use crate::memory::shared::SharedStore;
use crate::memory::store::{AttemptResult, WaitPolicy};
use crate::types::{Released, Result, Stage, Token};

#[derive(Debug)]
pub(super) struct MemoryContender {
    store: Arc<SharedStore>,
    claim: Claim,
    fair: bool,
}

impl MemoryContender {
    pub(super) fn new(store: Arc<SharedStore>, claim: Claim, fair: bool) -> Self {
        Self { store, claim, fair }
    }
}

impl ClaimOps for MemoryContender {
    fn claim(&self) -> &Claim {
        &self.claim
    }

    fn late_effects(&self) -> Duration {
        Duration::ZERO
    }

    async fn attempt(&mut self, stage: Stage, _: Deadline) -> Result<Attempt> {
        let (mut store, now) = self.store.access()?;
        let policy = match stage {
            Stage::Try => WaitPolicy::NoWait,
            Stage::First | Stage::Wait if self.fair => WaitPolicy::Fifo,
            Stage::First | Stage::Wait => WaitPolicy::Unordered,
        };
        match store.attempt(&self.claim, policy, now)? {
            AttemptResult::Granted { fence } => {
                Ok(Attempt::Granted { fence: Some(fence), lease: Lease::new(now, self.claim.ttl) })
            }
            AttemptResult::Busy { wake, holder, free_in } => {
                Ok(Attempt::Busy { wake, holder, free_in })
            }
        }
    }

    async fn renew(&mut self, _: Deadline) -> Result<Renewal> {
        let (mut store, now) = self.store.access()?;
        let ttl = self.claim.ttl;
        Ok(if store.extend(&self.claim, now + ttl, now) {
            Renewal::Extended(Lease::new(now, ttl))
        } else {
            Renewal::Gone
        })
    }

    async fn release(&mut self, _: Deadline) -> Result<Released> {
        let (mut store, now) = self.store.access()?;
        let freed = store.release(&self.claim, now);
        Ok(if freed { Released::Freed } else { Released::NotFound })
    }

    fn can_withdraw(&self) -> bool {
        true
    }

    async fn withdraw(&mut self, deadline: Deadline) -> Result<()> {
        self.release(deadline).await.map(drop)
    }

    async fn linger(&mut self, remaining: Duration, _: Deadline) -> Result<Option<Released>> {
        let (mut store, now) = self.store.access()?;
        let kept = store.extend(&self.claim, now + remaining, now);
        Ok(Some(if kept { Released::Freed } else { Released::NotFound }))
    }

    async fn resume(&mut self, from: &[Token], _: Deadline) -> Result<Resumption> {
        let (mut store, now) = self.store.access()?;
        let fence = from.first().and_then(|from| store.resume(&self.claim, *from, now));
        let lease = Lease::new(now, self.claim.ttl);
        Ok(fence
            .map_or(Resumption::Gone, |fence| Resumption::Resumed { fence: Some(fence), lease }))
    }

    async fn watch(&mut self, _: Deadline) -> Result<Watched> {
        let (mut store, now) = self.store.access()?;
        Ok(store.watch(&self.claim.key, now))
    }
}
