//! Presents a backend's [`ClaimOps`] as a trait object.

use std::fmt::{self, Debug};
use std::time::Duration;

use async_trait::async_trait;

use super::{Attempt, Claim, ClaimOps, Deadline, Renewal, Resumption, Watched};
use crate::machine::admission::Priority;
use crate::types::{Released, Result, Stage, Token};

/// The form of [`ClaimOps`] that can be a trait object. That trait documents each method, its errors
/// and its cancel safety.
///
/// This trait is sealed: [`ClaimOps::into_contender`] creates its only implementation. To wrap a
/// contender, implement `ClaimOps` and call these methods with the deadline that you were given.
///
/// A call keeps the end of its `deadline`, and gives it the operation's priority and the claim's
/// `op_timeout`.
#[async_trait]
pub trait Contender: sealed::Sealed + Debug + Send + 'static {
    /// See [`ClaimOps::claim`].
    fn claim(&self) -> &Claim;

    /// See [`ClaimOps::attempt`].
    async fn attempt(&mut self, stage: Stage, deadline: Deadline) -> Result<Attempt>;

    /// See [`ClaimOps::renew`].
    async fn renew(&mut self, deadline: Deadline) -> Result<Renewal>;

    /// See [`ClaimOps::release`].
    async fn release(&mut self, deadline: Deadline) -> Result<Released>;

    /// See [`ClaimOps::late_effects`].
    fn late_effects(&self) -> Duration;

    /// See [`ClaimOps::linger`].
    async fn linger(&mut self, remaining: Duration, deadline: Deadline)
    -> Result<Option<Released>>;

    /// See [`ClaimOps::stored_tokens`].
    fn stored_tokens(&self) -> Vec<Token>;

    /// See [`ClaimOps::resume`].
    async fn resume(&mut self, from: &[Token], deadline: Deadline) -> Result<Resumption>;

    /// See [`ClaimOps::watch`].
    async fn watch(&mut self, deadline: Deadline) -> Result<Watched>;

    /// See [`ClaimOps::expect_grant`].
    fn expect_grant(&mut self);
}

mod sealed {
    pub trait Sealed {}
}

/// `T` does not implement [`Contender`] itself, because each call of its methods would be ambiguous.
pub(super) struct Erased<T>(pub(super) T);

impl<T> sealed::Sealed for Erased<T> {}

impl<T: ClaimOps> Debug for Erased<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Contender").field(self.claim()).finish()
    }
}

#[async_trait]
impl<T: ClaimOps> Contender for Erased<T> {
    fn claim(&self) -> &Claim {
        self.0.claim()
    }

    async fn attempt(&mut self, stage: Stage, deadline: Deadline) -> Result<Attempt> {
        let deadline = deadline.assigned_to(self.claim(), Priority::Acquire);
        self.0.attempt(stage, deadline).await
    }

    async fn renew(&mut self, deadline: Deadline) -> Result<Renewal> {
        let deadline = deadline.assigned_to(self.claim(), Priority::Renewal);
        self.0.renew(deadline).await
    }

    async fn release(&mut self, deadline: Deadline) -> Result<Released> {
        let deadline = deadline.assigned_to(self.claim(), Priority::Release);
        self.0.release(deadline).await
    }

    fn late_effects(&self) -> Duration {
        self.0.late_effects()
    }

    async fn linger(
        &mut self,
        remaining: Duration,
        deadline: Deadline,
    ) -> Result<Option<Released>> {
        let deadline = deadline.assigned_to(self.claim(), Priority::Release);
        self.0.linger(remaining, deadline).await
    }

    fn stored_tokens(&self) -> Vec<Token> {
        self.0.stored_tokens()
    }

    async fn resume(&mut self, from: &[Token], deadline: Deadline) -> Result<Resumption> {
        // The detached lease is running out. This is not a renewal, because it stores a new claim token.
        let deadline = deadline.assigned_to(self.claim(), Priority::Release);
        self.0.resume(from, deadline).await
    }

    async fn watch(&mut self, deadline: Deadline) -> Result<Watched> {
        let deadline = deadline.assigned_to(self.claim(), Priority::Poll);
        self.0.watch(deadline).await
    }

    fn expect_grant(&mut self) {
        self.0.expect_grant();
    }
}
