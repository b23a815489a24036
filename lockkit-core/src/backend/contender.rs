//! The per-claim operations that a backend implements.

use std::cmp;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;

use super::{SharedLease, Wake};
use crate::machine::{LeaseLength, LeaseTimes, timing};
use crate::types::{BootInstant, Error, Holder, Key, Mode, Owner, Released, Result, Stage, Token};

/// One caller's use of a lock, from its first attempt to its release. The fields never change.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Claim {
    /// The key to lock.
    pub key: Key,
    /// Identifies the claim. The store grants, renews and releases by this token only.
    pub token: Token,
    /// The requested lock mode.
    pub mode: Mode,
    /// The requested TTL. The server may grant a different one.
    pub ttl: Duration,
    /// A description shown by inspection. It does not affect locking.
    pub label: Option<Arc<str>>,
    /// The owner, for re-entrancy. The engine handles re-entry within a client, so only backends
    /// that support re-entry across processes use this field.
    pub owner: Option<Owner>,
    /// The engine applies it, so a backend can ignore it.
    #[doc(hidden)]
    pub stop_margin: Duration,
    pub(crate) op_timeout: Duration,
}

impl Claim {
    /// Creates a claim with a new claim token and no label or owner. This is only needed to call a
    /// [`Contender`] directly; an acquire creates its own claim.
    pub fn new(key: Key, mode: Mode, ttl: Duration) -> Self {
        let op_timeout = timing::default_op_timeout(ttl);
        let stop_margin = Duration::ZERO;
        Self {
            key,
            token: Token::new(),
            mode,
            ttl,
            label: None,
            owner: None,
            stop_margin,
            op_timeout,
        }
    }
}

/// The backend operations for one [`Claim`]: attempt, renew and release.
///
/// # Contract for implementers
/// - The engine calls one method at a time.
/// - Futures are polled and dropped in the context of the background runtime, on any thread. The
///   contender is also dropped in that context.
/// - A request without a response may have taken effect, or may still do so. Every method must be
///   correct in either case.
/// - `timeout` is the claim's `op_timeout`. After a call has timed out, or if the caller allows only
///   one attempt, it can grow to TTL/6, so that a slow store costs no lock.
///
/// # Errors
/// - Return [`Error::Unavailable`] when `timeout` elapses.
/// - Do not return `Unavailable` for errors that a retry cannot fix, such as missing permissions, a
///   wrong schema or an incompatible mode on the key.
/// - A busy key is not an error.
///
/// # Cancel safety
/// The engine runs each call to completion unless it overruns `timeout` by more than a grace
/// period. It treats a cancelled call as a request with an unknown outcome.
#[async_trait]
pub trait Contender: Debug + Send + 'static {
    /// Tries to acquire the lock. The store must decide atomically.
    ///
    /// Must be idempotent per claim token: if an earlier attempt took effect, this call finds the
    /// claim and resets its TTL in the same atomic step.
    async fn attempt(&mut self, stage: Stage, timeout: Duration) -> Result<Attempt>;

    /// Extends the lease and verifies that the store still has the claim.
    ///
    /// Must return [`Renewal::Gone`] for a missing claim instead of recreating it. To combine the
    /// renewals of many claims, use a [`RenewalBatcher`](crate::support::RenewalBatcher).
    async fn renew(&mut self, timeout: Duration) -> Result<Renewal>;

    /// Deletes the claim, its queue entry and any related data from the store.
    ///
    /// Must be idempotent, must compare the claim token, and must work whether the claim is unsent,
    /// waiting, held, [lingering](Self::linger) or already gone.
    async fn release(&mut self, timeout: Duration) -> Result<Released>;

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
    /// Returns `None`, the default, if the store's leases cannot outlive the process.
    async fn linger(&mut self, remaining: Duration, timeout: Duration) -> Result<Option<Released>> {
        let _ = (remaining, timeout);
        Ok(None)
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
    async fn resume(&mut self, from: &[Token], timeout: Duration) -> Result<Resumption> {
        let _ = (from, timeout);
        Err(Error::configuration("the backend declares `detach`, but does not implement `resume`"))
    }

    /// Reads whether an exclusive claim would be refused, and subscribes to the key's release. It must
    /// store nothing that could block another claim. The engine calls no other method of a contender
    /// that it uses to watch a key.
    #[doc(hidden)]
    async fn watch(&mut self, timeout: Duration) -> Result<Watched> {
        let _ = timeout;
        Ok(Watched::Unknown)
    }

    /// Announces that the next attempt of a waiter should find the key free, usually because this
    /// client is releasing it. A backend whose waiters read before they write can skip that read.
    #[doc(hidden)]
    fn expect_grant(&mut self) {}
}

/// The result of [`Contender::watch`].
#[derive(Debug)]
pub enum Watched {
    /// An attempt may succeed.
    Free,
    /// Another claim holds the key. The fields are those of [`Attempt::Busy`].
    Busy {
        /// Notifies when the key may be free, or has a new holder.
        wake: Wake,
        /// The holder's claim token.
        holder: Option<Token>,
        /// The maximum time until the key becomes free, unless its lease is renewed.
        free_in: Option<Duration>,
    },
    /// The backend cannot watch keys, so waiters poll by trying them.
    Unknown,
}

impl Watched {
    /// Describes a key that has this `holder`, or none.
    pub fn of(holder: Option<Holder>, wake: Wake) -> Self {
        let Some(holder) = holder else { return Self::Free };
        Self::Busy { wake, holder: holder.token, free_in: holder.expires_in }
    }
}

/// The result of [`Contender::attempt`].
#[derive(Debug)]
pub enum Attempt {
    /// The lock was acquired.
    Granted {
        /// The fencing token, if the backend issues them.
        fence: Option<u64>,
        /// The granted lease.
        lease: Lease,
    },
    /// Another claim holds the key.
    Busy {
        /// Notifies the waiter when another attempt may succeed.
        wake: Wake,
        /// The current holder. Backends that support inspection report it to waiters. Otherwise,
        /// set it only if that needs no extra round trip. A waiter without notifications needs
        /// [`Holder::token`] to detect that it is being overtaken, and can starve without it.
        holder: Option<Holder>,
        /// The maximum time until the key becomes free, unless its lease is renewed.
        free_in: Option<Duration>,
    },
}

/// The result of [`Contender::renew`].
#[derive(Debug)]
pub enum Renewal {
    /// The claim is still held, with this new lease.
    Extended(Lease),
    /// The store no longer has the claim.
    Gone,
}

/// The result of [`Contender::resume`].
#[derive(Debug)]
pub enum Resumption {
    /// This claim now holds the key.
    Resumed {
        /// The fencing token, if the backend issues them.
        fence: Option<u64>,
        /// The new lease.
        lease: Lease,
    },
    /// The detached claim has expired, or another claim has taken it over.
    Gone,
}

/// The period for which the store has granted a claim.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Lease {
    /// The time just before the acknowledged request was sent. Never use the time of the response.
    pub sent: BootInstant,
    /// The granted TTL, counted from `sent`.
    pub ttl: Duration,
    /// The lease validity: the longest time after `sent` that the holder may consider the lock
    /// held. It can shorten `ttl`, but not extend it.
    #[doc(alias = "validity")]
    pub believed: Duration,
    /// The session, lease or connection that this claim shares with others, if any.
    pub shared: Option<SharedLease>,
    /// For the result of [`intersect`](Self::intersect), the length of the part that allows the shortest
    /// lead time. Its own `ttl` does not show that, because it also depends on when each part began.
    shortest_part: Option<LeaseLength>,
}

impl Lease {
    /// Creates a lease that is not shared with other claims.
    pub fn new(sent: BootInstant, ttl: Duration) -> Self {
        Self { sent, ttl, believed: ttl, shared: None, shortest_part: None }
    }

    /// Limits the lease validity to `time`. Use this if the store may have started counting `ttl`
    /// before `sent`.
    #[doc(alias = "with_validity")]
    #[must_use]
    pub fn believed_for(mut self, time: Duration) -> Self {
        self.believed = time;
        self
    }

    /// Attaches the lease to `shared`, so that the lock is lost when `shared` ends.
    #[must_use]
    pub fn on(mut self, shared: SharedLease) -> Self {
        self.shared = Some(shared);
        self
    }

    /// Returns the lease of a claim that needs both `self` and `other`. It ends when either does.
    #[must_use]
    pub fn intersect(self, other: Self) -> Self {
        // Counting from the later request keeps an older shared lease from making the next renewal
        // due immediately.
        let sent = self.sent.max(other.sent);
        let ttl = (self.sent + self.ttl).min(other.sent + other.ttl).since(sent);
        let believed = self.deadline().min(other.deadline()).since(sent);
        let shortest = cmp::min_by_key(self.length(), other.length(), |part| part.max_lead_time());
        let shared = match (self.shared, other.shared) {
            (Some(a), Some(b)) => Some(SharedLease::first_to_end([&a, &b])),
            (a, b) => a.or(b),
        };
        Self { sent, ttl, believed, shared, shortest_part: Some(shortest) }
    }

    /// Returns the time until which the holder may consider the lock held, which includes the safety
    /// margin for clock drift.
    pub fn deadline(&self) -> BootInstant {
        self.times().deadline(Duration::ZERO)
    }

    pub(crate) fn times(&self) -> LeaseTimes {
        LeaseTimes { sent: self.sent, ttl: self.ttl, validity: self.believed }
    }

    pub(crate) fn length(&self) -> LeaseLength {
        self.shortest_part.unwrap_or(LeaseLength { ttl: self.ttl, validity: self.believed })
    }
}
