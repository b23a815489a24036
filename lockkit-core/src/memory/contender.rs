//! The per-claim operations of the in-memory backend.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;

use crate::backend::{Attempt, Claim, Contender, Lease, Renewal};
use crate::memory::store::{AttemptResult, Store, WaitPolicy};
use crate::types::{BootInstant, Released, Result, Stage};
use crate::util::Mutex;

#[derive(Debug)]
pub(super) struct MemoryContender {
    store: Arc<Mutex<Store>>,
    claim: Claim,
    fair: bool,
}

impl MemoryContender {
    pub(super) fn new(store: Arc<Mutex<Store>>, claim: Claim, fair: bool) -> Self {
        Self { store, claim, fair }
    }
}

#[async_trait]
impl Contender for MemoryContender {
    fn late_effects(&self) -> Duration {
        Duration::ZERO
    }

    async fn attempt(&mut self, stage: Stage, _timeout: Duration) -> Result<Attempt> {
        let now = BootInstant::now();
        let policy = match stage {
            Stage::Try => WaitPolicy::NoWait,
            Stage::First | Stage::Wait if self.fair => WaitPolicy::Fifo,
            Stage::First | Stage::Wait => WaitPolicy::Unordered,
        };
        match self.store.lock().attempt(&self.claim, policy, now)? {
            AttemptResult::Granted { fence } => {
                Ok(Attempt::Granted { fence: Some(fence), lease: Lease::new(now, self.claim.ttl) })
            }
            AttemptResult::Busy { wake, holder, free_in } => {
                Ok(Attempt::Busy { wake, holder, free_in })
            }
        }
    }

    async fn renew(&mut self, _timeout: Duration) -> Result<Renewal> {
        let now = BootInstant::now();
        let ttl = self.claim.ttl;
        Ok(if self.store.lock().extend(&self.claim, now + ttl, now) {
            Renewal::Extended(Lease::new(now, ttl))
        } else {
            Renewal::Gone
        })
    }

    async fn release(&mut self, _timeout: Duration) -> Result<Released> {
        let freed = self.store.lock().release(&self.claim, BootInstant::now());
        Ok(if freed { Released::Freed } else { Released::NotFound })
    }

    async fn linger(
        &mut self,
        remaining: Duration,
        _timeout: Duration,
    ) -> Result<Option<Released>> {
        let now = BootInstant::now();
        let kept = self.store.lock().extend(&self.claim, now + remaining, now);
        Ok(Some(if kept { Released::Freed } else { Released::NotFound }))
    }
}
