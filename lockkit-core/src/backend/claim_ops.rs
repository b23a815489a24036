//! The per-claim operations that a backend implements.
//!
//! They are native `async fn` methods, which also keeps a backend quick to compile. `async_trait` adds
//! lifetime bounds to each method, under which rustc cannot reuse its proofs that a type is `Send`.

use std::future::ready;
use std::time::Duration;

use super::contender::Erased;
use super::{Attempt, Claim, Contender, Deadline, Lease, Renewal, Resumption, Watched};
use crate::types::{Error, Released, Result, Stage, Token};

/// The backend operations for one [`Claim`]: attempt, renew and release.
///
/// Implement the methods as `async fn`, and return [`into_contender`](Self::into_contender) from
/// [`DistributedLock::contend`](crate::DistributedLock::contend).
///
/// # Contract for implementers
/// - The engine calls one method at a time.
/// - Futures are polled and dropped in the context of the background runtime, on any thread. The
///   contender is also dropped in that context.
/// - Keep a connection on which a request timed out. The store may only be slow, and renewals need it.
/// - A request without a response may have taken effect, or may still do so. Every method must be
///   correct in either case.
/// - `deadline` allows all the time in which a response is useful, such as the rest of the lease. A
///   backend whose connection can die silently must not wait for it that long. After the
///   [`hedge_delay`](Deadline::hedge_delay), it should keep the request in flight and also try another
///   connection, as [`race`](crate::support::race) does.
///
/// # Errors
/// - Return [`Error::Unavailable`] when `deadline` passes.
/// - Do not return `Unavailable` for errors that a retry cannot fix, such as missing permissions, a
///   wrong schema or an incompatible mode on the key.
/// - A busy key is not an error.
///
/// # Cancel safety
/// The engine runs each call to completion unless it overruns `deadline` by more than a grace
/// period. It treats a cancelled call as a request with an unknown outcome.
pub trait ClaimOps: Send + Sized + 'static {
    /// Returns the claim that was passed to [`contend`](crate::DistributedLock::contend).
    fn claim(&self) -> &Claim;

    /// Tries to acquire the lock. The store must decide atomically.
    ///
    /// Must be idempotent per claim token: if an earlier attempt took effect, this call finds the
    /// claim and resets its TTL in the same atomic step.
    ///
    /// [`Stage`] states when a claim may join the store's queue, and when it must subscribe to
    /// notifications. If the store publishes releases, keep a [`Bell`](crate::Bell) per key, return the
    /// [`Wake`](crate::Wake) of its `listen` in [`Attempt::Busy`], and call its `ring` for each release.
    /// Otherwise return `Wake::never()`, and set the claim token of the `holder`. A waiter that sees the
    /// holder change polls faster, and can starve without that.
    fn attempt(
        &mut self,
        stage: Stage,
        deadline: Deadline,
    ) -> impl Future<Output = Result<Attempt>> + Send;

    /// Extends the lease and verifies that the store still has the claim.
    ///
    /// Must return [`Renewal::Gone`] for a missing claim instead of recreating it. To combine the
    /// renewals of many claims, use a [`RenewalBatcher`](crate::support::RenewalBatcher).
    fn renew(&mut self, deadline: Deadline) -> impl Future<Output = Result<Renewal>> + Send;

    /// Deletes the claim, its queue entry and any related data from the store.
    ///
    /// Must be idempotent, must compare the claim token, and must work whether the claim is unsent,
    /// waiting, held, [lingering](Self::linger) or already gone.
    fn release(&mut self, deadline: Deadline) -> impl Future<Output = Result<Released>> + Send;

    /// Returns how long an abandoned request may still take effect. For that long, the engine
    /// repeats the release to undo late requests.
    ///
    /// The default is limited only by the lease, which is correct for any store reached over a
    /// network.
    fn late_effects(&self) -> Duration {
        Duration::MAX
    }

    /// Makes the claim expire exactly `remaining` from now, even if this process exits. The engine
    /// calls this instead of `release` to implement `min_hold` and `detach`.
    ///
    /// Returns `None`, the default, if the store cannot do that. If its leases expire, the backend must
    /// then clear [`Capabilities::linger`](crate::Capabilities::linger).
    fn linger(
        &mut self,
        remaining: Duration,
        deadline: Deadline,
    ) -> impl Future<Output = Result<Option<Released>>> + Send {
        let _ = (remaining, deadline);
        ready(Ok(None))
    }

    /// Returns the token under which each store has the held claim, for the ticket of a
    /// [detached](crate::Guard::detach) lock. The default, an empty list, stands for [`Claim::token`].
    ///
    /// After a [`linger`](Self::linger) that no other client could [resume](Self::resume), return
    /// [`Token::UNRESUMABLE`], so that a detach fails instead of returning a useless ticket.
    fn stored_tokens(&self) -> Vec<Token> {
        Vec::new()
    }

    /// Takes over a detached claim. The engine calls this instead of `attempt`, with the
    /// [`stored_tokens`](Self::stored_tokens) of that claim. A backend with the
    /// [`detach`](crate::Capabilities::detach) capability must implement this method and
    /// [`linger`](Self::linger).
    ///
    /// If that claim holds the key, one atomic step must replace its token with this claim's and
    /// reset its TTL. The fencing token stays the same, and no request with the old token may have
    /// an effect afterwards. Like `attempt`, this must be idempotent, but it never creates a claim.
    /// A backend may refuse a claim that is not lingering.
    fn resume(
        &mut self,
        from: &[Token],
        deadline: Deadline,
    ) -> impl Future<Output = Result<Resumption>> + Send {
        let _ = (from, deadline);
        let message = "the backend declares `detach`, but does not implement `resume`";
        ready(Err(Error::configuration(message)))
    }

    /// Reads whether an exclusive claim would be refused, and subscribes to the key's release. It must
    /// store nothing that could block another claim. The engine calls no other method of a contender
    /// that it uses to watch a key.
    ///
    /// It lets the waiters of a [pool](crate::LockExt::any) share one request per key. With the
    /// default, [`Watched::Unknown`], each of them tries every key in turn.
    fn watch(&mut self, deadline: Deadline) -> impl Future<Output = Result<Watched>> + Send {
        let _ = deadline;
        ready(Ok(Watched::Unknown))
    }

    /// Announces that the next attempt of a waiter should find the key free, usually because this
    /// client is releasing it. A backend whose waiters read before they write can skip that read.
    fn expect_grant(&mut self) {}

    /// Returns how many sequential requests the latest operation has sent, and resets that count. Zero, the
    /// default, means that the backend does not count them.
    ///
    /// A backend should count them if their number varies widely. Otherwise the engine takes a slow
    /// operation on a distant store for a sign of overload.
    fn take_round_trips(&mut self) -> u32 {
        0
    }

    /// Returns whether the backend implements [`withdraw`](Self::withdraw).
    fn can_withdraw(&self) -> bool {
        false
    }

    /// Removes a waiting claim from the store's queue, so that its next attempt joins at the end. It lets
    /// a client with many waiters keep the queue short.
    ///
    /// After [`join_chain`](Self::join_chain), the engine also withdraws a claim that was granted or has
    /// followed before an older waiter. The call must then free the key, and notify its waiters.
    ///
    /// The engine repeats a call that fails before it sends another attempt. Unlike with
    /// [`release`](Self::release), a delayed copy of the request must have no effect on that attempt.
    fn withdraw(&mut self, deadline: Deadline) -> impl Future<Output = Result<()>> + Send {
        let _ = deadline;
        let message = "the backend declares `can_withdraw`, but does not implement `withdraw`";
        ready(Err(Error::configuration(message)))
    }

    /// Announces that the next attempt may store the claim behind those of this client that have joined
    /// too, and report it as [behind](crate::Wake::behind) the last of them.
    ///
    /// The engine calls this only if the backend forms chains and can [`withdraw`](Self::withdraw), and its
    /// store has no queue. Until the claim has been withdrawn, no attempt may take it for the holder merely
    /// because the store has it.
    ///
    /// `client` is a random ID of the client. Named locks can share a backend, but not a chain.
    fn join_chain(&mut self, client: Token) {
        let _ = client;
    }

    /// Takes the lock without a request, and returns the claim's fencing token and its lease. A backend
    /// that implements this sets [`Capabilities::forms_chains`](crate::Capabilities::forms_chains).
    ///
    /// The engine calls this if the last attempt has reported the claim [behind](crate::Wake::behind)
    /// another one of this client, and that one has been released. Its release may not have reached the
    /// store yet. The store must have issued the fencing token and started the lease while the claim was
    /// waiting, and must keep later claims out while it has either of the two.
    ///
    /// With `None`, the default, the claim goes on waiting until an attempt is granted.
    fn follow(&mut self) -> Option<(u64, Lease)> {
        None
    }

    /// Converts to the trait object that the engine calls.
    fn into_contender(self) -> Box<dyn Contender> {
        Box::new(Erased(self))
    }
}
