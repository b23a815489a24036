//! Presents a backend's [`ClaimOps`] as a trait object.

use std::fmt::{self, Debug};
use std::pin::Pin;
use std::time::Duration;

use super::{Attempt, Claim, ClaimOps, Deadline, Lease, Renewal, Resumption, Watched};
use crate::machine::admission::Priority;
use crate::types::{Released, Result, Stage, Token};

/// The future of a trait object's method.
pub(crate) type Response<'a, T> = Pin<Box<dyn Future<Output = Result<T>> + Send + 'a>>;

/// The form of [`ClaimOps`] that can be a trait object. That trait documents each method, its errors
/// and its cancel safety.
///
/// This trait is sealed: [`ClaimOps::into_contender`] creates its only implementation. To wrap a
/// contender, implement `ClaimOps` and call these methods with the deadline that you were given.
///
/// A call keeps the end of its `deadline`, and gives it the operation's priority and the claim's
/// `op_timeout`.
pub trait Contender: sealed::Sealed + Debug + Send + 'static {
    /// See [`ClaimOps::claim`].
    fn claim(&self) -> &Claim;

    /// See [`ClaimOps::attempt`].
    fn attempt(&mut self, stage: Stage, deadline: Deadline) -> Response<'_, Attempt>;

    /// See [`ClaimOps::renew`].
    fn renew(&mut self, deadline: Deadline) -> Response<'_, Renewal>;

    /// See [`ClaimOps::release`].
    fn release(&mut self, deadline: Deadline) -> Response<'_, Released>;

    /// See [`ClaimOps::late_effects`].
    fn late_effects(&self) -> Duration;

    /// See [`ClaimOps::linger`].
    fn linger(&mut self, remaining: Duration, deadline: Deadline)
    -> Response<'_, Option<Released>>;

    /// See [`ClaimOps::stored_tokens`].
    fn stored_tokens(&self) -> Vec<Token>;

    /// See [`ClaimOps::resume`].
    fn resume<'a>(&'a mut self, from: &'a [Token], deadline: Deadline) -> Response<'a, Resumption>;

    /// See [`ClaimOps::watch`].
    fn watch(&mut self, deadline: Deadline) -> Response<'_, Watched>;

    /// See [`ClaimOps::expect_grant`].
    fn expect_grant(&mut self);

    /// See [`ClaimOps::take_round_trips`].
    fn take_round_trips(&mut self) -> u32;

    /// See [`ClaimOps::can_withdraw`].
    fn can_withdraw(&self) -> bool;

    /// See [`ClaimOps::withdraw`].
    fn withdraw(&mut self, deadline: Deadline) -> Response<'_, ()>;

    /// See [`ClaimOps::join_chain`].
    fn join_chain(&mut self, client: Token);

    /// See [`ClaimOps::follow`].
    fn follow(&mut self) -> Option<(u64, Lease)>;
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

// An `async fn` would wrap the backend's future in another one, with a second copy of the deadline.
impl<T: ClaimOps> Contender for Erased<T> {
    fn claim(&self) -> &Claim {
        self.0.claim()
    }

    fn attempt(&mut self, stage: Stage, deadline: Deadline) -> Response<'_, Attempt> {
        let deadline = deadline.assigned_to(self.claim(), Priority::Acquire);
        Box::pin(self.0.attempt(stage, deadline))
    }

    fn renew(&mut self, deadline: Deadline) -> Response<'_, Renewal> {
        let deadline = deadline.assigned_to(self.claim(), Priority::Renewal);
        Box::pin(self.0.renew(deadline))
    }

    fn release(&mut self, deadline: Deadline) -> Response<'_, Released> {
        let deadline = deadline.assigned_to(self.claim(), Priority::Release);
        Box::pin(self.0.release(deadline))
    }

    fn late_effects(&self) -> Duration {
        self.0.late_effects()
    }

    fn linger(
        &mut self,
        remaining: Duration,
        deadline: Deadline,
    ) -> Response<'_, Option<Released>> {
        let deadline = deadline.assigned_to(self.claim(), Priority::Release);
        Box::pin(self.0.linger(remaining, deadline))
    }

    fn stored_tokens(&self) -> Vec<Token> {
        self.0.stored_tokens()
    }

    fn resume<'a>(&'a mut self, from: &'a [Token], deadline: Deadline) -> Response<'a, Resumption> {
        // The detached lease is running out. This is not a renewal, because it stores a new claim token.
        let deadline = deadline.assigned_to(self.claim(), Priority::Release);
        Box::pin(self.0.resume(from, deadline))
    }

    fn watch(&mut self, deadline: Deadline) -> Response<'_, Watched> {
        let deadline = deadline.assigned_to(self.claim(), Priority::Poll);
        Box::pin(self.0.watch(deadline))
    }

    fn expect_grant(&mut self) {
        self.0.expect_grant();
    }

    fn take_round_trips(&mut self) -> u32 {
        self.0.take_round_trips()
    }

    fn can_withdraw(&self) -> bool {
        self.0.can_withdraw()
    }

    fn withdraw(&mut self, deadline: Deadline) -> Response<'_, ()> {
        let deadline = deadline.assigned_to(self.claim(), Priority::Release);
        Box::pin(self.0.withdraw(deadline))
    }

    fn join_chain(&mut self, client: Token) {
        self.0.join_chain(client);
    }

    fn follow(&mut self) -> Option<(u64, Lease)> {
        self.0.follow()
    }
}
