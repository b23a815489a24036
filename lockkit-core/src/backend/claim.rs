//! A claim, and the results of its operations.

use std::cmp;
use std::fmt::{self, Debug};
use std::sync::Arc;
use std::time::Duration;

use super::{SharedLease, Wake};
use crate::machine::{LeaseLength, LeaseTimes, timing};
use crate::types::{BootInstant, Holder, Key, Mode, Owner, Token};
use crate::util::redact;
#[cfg(doc)]
use crate::{ClaimOps, Contender};

/// One caller's use of a lock, from its first attempt to its release. The fields never change.
#[derive(Clone)]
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
    /// How long before the end of the lease the holder stops. The engine applies it, so a backend can
    /// ignore it.
    pub stop_margin: Duration,
    pub(crate) op_timeout: Duration,
}

impl Debug for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Claim")
            .field("key", &self.key)
            .field("token", &self.token)
            .field("mode", &self.mode)
            .field("ttl", &self.ttl)
            .field("label", &self.label.as_deref().map(redact))
            .field("owner", &self.owner)
            .field("stop_margin", &self.stop_margin)
            .field("op_timeout", &self.op_timeout)
            .finish()
    }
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

/// The result of [`ClaimOps::watch`].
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

/// The result of [`ClaimOps::attempt`].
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

/// The result of [`ClaimOps::renew`].
#[derive(Debug)]
pub enum Renewal {
    /// The claim is still held, with this new lease.
    Extended(Lease),
    /// The store no longer has the claim.
    Gone,
}

/// The result of [`ClaimOps::resume`].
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
    pub validity: Duration,
    /// The session, lease or connection that this claim shares with others, if any.
    pub shared: Option<SharedLease>,
    /// For the result of [`intersect`](Self::intersect), the length of the part that allows the shortest
    /// lead time. Its own `ttl` does not show that, because it also depends on when each part began.
    shortest_part: Option<LeaseLength>,
}

impl Lease {
    /// Creates a lease that is not shared with other claims.
    pub fn new(sent: BootInstant, ttl: Duration) -> Self {
        Self { sent, ttl, validity: ttl, shared: None, shortest_part: None }
    }

    /// Limits the lease validity to `time`. Use this if the store may have started counting `ttl`
    /// before `sent`.
    #[must_use]
    pub fn with_validity(mut self, time: Duration) -> Self {
        self.validity = time;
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
        Self { sent, ttl, validity: believed, shared, shortest_part: Some(shortest) }
    }

    /// Returns the latest time until which a holder may consider the lock held, which allows for clock
    /// drift. The deadline of a guard also includes its stop margin.
    pub fn deadline(&self) -> BootInstant {
        self.times().deadline(Duration::ZERO)
    }

    pub(crate) fn times(&self) -> LeaseTimes {
        LeaseTimes { sent: self.sent, ttl: self.ttl, validity: self.validity }
    }

    pub(crate) fn length(&self) -> LeaseLength {
        self.shortest_part.unwrap_or(LeaseLength { ttl: self.ttl, validity: self.validity })
    }
}
