//! Keeps a client from granting locks on a deployment that admits two holders without any failure, and
//! during a [grace period](super::grace).
//!
//! Only attempts wait at the gate, so neither ever costs a held lock.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use lockkit_core::{
    Attempt, Claim, ClaimOps, Contender, Deadline, LeaseKind, Released, Renewal, Result,
    Resumption, Stage, Token, Watched,
};

use crate::server::client::Client;
use crate::server::grace::Grace;
use crate::server::heartbeat::Heartbeat;
use crate::server::strategy::LockStrategy;

/// The contender of any strategy, whose attempts need the client's permission.
pub(crate) struct Gate {
    inner: Box<dyn Contender>,
    keeper: Arc<Gatekeeper>,
    passage: Passage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Passage {
    Untried,
    /// Every attempt has ended at the gate, so the server knows nothing of the claim.
    Stopped,
    Passed,
}

/// What the gates of one client share.
pub(crate) struct Gatekeeper {
    client: Arc<Client>,
    strategy: Arc<dyn LockStrategy>,
    grace: Arc<Grace>,
    /// `None` if connections hold the locks, because each of those is pinged.
    heartbeat: Option<Arc<Heartbeat>>,
}

impl Gatekeeper {
    pub(crate) fn new(
        client: Arc<Client>,
        strategy: Arc<dyn LockStrategy>,
        grace: Arc<Grace>,
    ) -> Arc<Self> {
        let has_leases = client.connector.core.capabilities().lease == LeaseKind::Expires;
        Arc::new(Self { client, strategy, grace, heartbeat: has_leases.then(Arc::default) })
    }

    /// Completes the checks that an attempt depends on.
    async fn prepare(&self, passage: Passage, deadline: Deadline) -> Result<()> {
        let connect = || -> BoxFuture<'_, _> {
            if passage == Passage::Passed {
                // The claim itself may occupy the strategy's only connection.
                return Box::pin(self.client.connect(deadline));
            }
            // The attempt then uses the connection that has checked the server.
            Arc::clone(&self.strategy).connect(&self.client, deadline)
        };
        if !self.client.connector.is_approved() {
            self.client.approve(connect(), deadline).await?;
        }
        self.grace.settle(connect, deadline).await
    }

    fn record_holder(&self) {
        self.client.record_holder();
        if let Some(heartbeat) = &self.heartbeat {
            heartbeat.start(&self.client);
        }
    }
}

impl Gate {
    pub(crate) fn new(keeper: Arc<Gatekeeper>, claim: Claim) -> Self {
        let inner = Arc::clone(&keeper.strategy).contend(claim);
        Self { inner, keeper, passage: Passage::Untried }
    }
}

impl ClaimOps for Gate {
    fn claim(&self) -> &Claim {
        self.inner.claim()
    }

    async fn attempt(&mut self, stage: Stage, mut deadline: Deadline) -> Result<Attempt> {
        let keeper = &*self.keeper;
        if self.passage == Passage::Untried {
            self.passage = Passage::Stopped;
        }
        if !keeper.client.connector.is_approved() || keeper.grace.has_news() {
            // Boxed to keep the future small in the common case.
            Box::pin(keeper.prepare(self.passage, deadline)).await?;
            deadline = deadline.at_most(deadline.remaining());
        }
        keeper.grace.check()?;

        self.passage = Passage::Passed;
        let attempt = self.inner.attempt(stage, deadline).await?;
        // The attempt may have opened the first connection to a new primary.
        if keeper.grace.has_news() {
            Box::pin(keeper.grace.settle(|| keeper.client.connect(deadline), deadline)).await?;
        }
        keeper.grace.check()?;

        if matches!(attempt, Attempt::Granted { .. }) {
            keeper.record_holder();
        }
        Ok(attempt)
    }

    async fn renew(&mut self, deadline: Deadline) -> Result<Renewal> {
        self.inner.renew(deadline).await
    }

    async fn release(&mut self, deadline: Deadline) -> Result<Released> {
        if self.passage == Passage::Stopped {
            return Ok(Released::NotFound);
        }
        self.inner.release(deadline).await
    }

    fn late_effects(&self) -> Duration {
        if self.passage == Passage::Stopped { Duration::ZERO } else { self.inner.late_effects() }
    }

    async fn linger(
        &mut self,
        remaining: Duration,
        deadline: Deadline,
    ) -> Result<Option<Released>> {
        self.inner.linger(remaining, deadline).await
    }

    fn stored_tokens(&self) -> Vec<Token> {
        self.inner.stored_tokens()
    }

    async fn resume(&mut self, from: &[Token], deadline: Deadline) -> Result<Resumption> {
        self.passage = Passage::Passed;
        let resumption = self.inner.resume(from, deadline).await?;
        if matches!(resumption, Resumption::Resumed { .. }) {
            self.keeper.record_holder();
        }
        Ok(resumption)
    }

    async fn watch(&mut self, deadline: Deadline) -> Result<Watched> {
        // The waiter then tries the key, and gets the refusal.
        if self.keeper.client.connector.check_refusals().is_err() {
            return Ok(Watched::Free);
        }
        self.inner.watch(deadline).await
    }

    fn expect_grant(&mut self) {
        self.inner.expect_grant();
    }
}
