//! The features and guarantees of a backend.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use super::{Error, Result};
use crate::util::redact_input;

/// The features and guarantees of a backend.
///
/// Start from [`Capabilities::new`] and set the fields that differ.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Capabilities {
    /// The backend's name, used in metric labels and messages.
    pub name: &'static str,
    /// Whether two holders are possible, and when.
    pub consistency: Consistency,
    /// How the store frees the lock of a crashed holder.
    pub lease: LeaseKind,
    /// The minimum TTL. That of a request is raised to it, but a client's default must not be shorter.
    pub smallest_ttl: Duration,
    /// Whether the store serves waiters in FIFO order across all clients.
    pub fair: bool,
    /// The guarantee that fencing tokens provide.
    pub fencing: Fencing,
    /// Whether [`Mode::Shared`](crate::Mode::Shared) is supported.
    pub shared: bool,
    /// Whether [`Mode::Permit`](crate::Mode::Permit) is supported.
    pub permits: bool,
    /// Whether one owner can re-enter from another process.
    pub stored_reentrancy: bool,
    /// Whether the holder of a key can be inspected.
    pub inspection: bool,
    /// Whether another client can forcibly release a lock.
    pub forced_release: bool,
    /// Whether a release notifies the waiters of other clients. Otherwise they rely on polling.
    pub push: bool,
    /// The minimum supported server version, if any.
    pub min_version: Option<&'static str>,
    /// Whether held locks survive a failover.
    pub failover: Failover,
    /// Whether the backend implements [`linger`](crate::ClaimOps::linger), so that `min_hold` outlives
    /// the process. The default is `true` if leases [expire](LeaseKind::Expires). Without it, the
    /// client renews the claim until `min_hold` has elapsed.
    pub linger: bool,
    /// Whether a held lock can be [detached](crate::Guard::detach) and resumed by another client.
    pub detach: bool,
    /// Whether clients on different machines can share the store.
    pub distributed: bool,
    /// Whether fencing tokens increase across all keys, not just for each key.
    pub has_one_fence_counter: bool,
    /// Whether concurrent exclusive acquires and releases share requests.
    pub forms_batches: bool,
    /// Whether a claim can [follow](crate::ClaimOps::follow) another of its client without a request.
    pub forms_chains: bool,
    /// The SQL strategy, if it has fewer features than `table`.
    pub limited_strategy: Option<&'static str>,
}

/// Completes the [error](Error::unsupported) of a backend that cannot detach locks.
pub(crate) const NO_DETACH: &str = "support for detaching locks, which end with their session or \
    connection; use a backend whose leases expire, such as the SQL strategy `table`";

impl Capabilities {
    /// Describes a backend with no optional capability but the default of [`linger`](Self::linger).
    pub const fn new(name: &'static str, consistency: Consistency, lease: LeaseKind) -> Self {
        Self {
            name,
            consistency,
            lease,
            smallest_ttl: Duration::from_secs(1),
            fair: false,
            fencing: Fencing::None,
            shared: false,
            permits: false,
            stored_reentrancy: false,
            inspection: false,
            forced_release: false,
            push: false,
            min_version: None,
            failover: Failover::Unsafe,
            linger: matches!(lease, LeaseKind::Expires),
            detach: false,
            distributed: false,
            has_one_fence_counter: false,
            forms_batches: false,
            forms_chains: false,
            limited_strategy: None,
        }
    }

    /// The error for a missing `feature` that the SQL strategy `table` has.
    pub(crate) fn unsupported(&self, feature: &str) -> Error {
        let missing = match self.limited_strategy {
            Some(name) => format!("{feature} with the strategy `{name}`; use the strategy `table`"),
            None => format!("{feature}; use a single Redis primary, etcd, ZooKeeper or SQL"),
        };
        Error::unsupported(self.name, &missing)
    }

    /// Whether the backend has `capability`. [`Failover::IfSynchronous`] does not count as
    /// failover-safe here; [`Require::enforce`](crate::Require::enforce) checks the deployment.
    pub fn has(&self, capability: Capability) -> bool {
        match capability {
            Capability::Cp => matches!(self.consistency, Consistency::Cp(_)),
            Capability::Fenced => self.fencing != Fencing::None,
            Capability::StrictlyFenced => self.fencing == Fencing::Strict,
            Capability::Fair => self.fair,
            Capability::Shared => self.shared,
            Capability::Permits => self.permits,
            Capability::StoredReentrancy => self.stored_reentrancy,
            Capability::Inspection => self.inspection,
            Capability::ForcedRelease => self.forced_release,
            Capability::Push => self.push,
            Capability::FailoverSafe => self.failover == Failover::Safe,
            Capability::Detach => self.detach,
            Capability::Distributed => self.distributed,
        }
    }
}

/// A feature or guarantee that an application can [require](crate::Require) of a backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Capability {
    /// Mutual exclusion holds during failures, under the assumptions stated in [`Consistency::Cp`].
    Cp,
    /// Fencing tokens of any strength.
    Fenced,
    /// Fencing tokens that always increase unless the store loses committed data.
    StrictlyFenced,
    /// First come, first served, across all clients.
    Fair,
    /// Shared (read) locks.
    Shared,
    /// Semaphore permits.
    Permits,
    /// Re-entrancy across processes.
    StoredReentrancy,
    /// Inspection of the holder.
    Inspection,
    /// Forced release.
    ForcedRelease,
    /// Release notifications for the waiters of other clients.
    Push,
    /// A failover cannot lose a held lock. See [`Failover`].
    FailoverSafe,
    /// Handing a held lock to another process. See [`Guard::detach`](crate::Guard::detach).
    Detach,
    /// A store that machines can share. See [`Require::distributed`](crate::Require::distributed).
    Distributed,
}

impl Capability {
    /// A fixed subset of the capabilities. [`all`](Self::all) lists every capability.
    pub const ALL: [Self; 10] = [
        Self::Cp,
        Self::Fenced,
        Self::StrictlyFenced,
        Self::Fair,
        Self::Shared,
        Self::Permits,
        Self::StoredReentrancy,
        Self::Inspection,
        Self::ForcedRelease,
        Self::Push,
    ];

    /// Every capability.
    pub fn all() -> impl Iterator<Item = Self> {
        // The length of `ALL` is part of its public type, so it cannot grow.
        Self::ALL.into_iter().chain([Self::FailoverSafe, Self::Detach, Self::Distributed])
    }

    /// Returns the name used on the command line and in configuration files, such as `cp` or
    /// `strictly-fenced`. [`FromStr`] parses it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Cp => "cp",
            Self::Fenced => "fenced",
            Self::StrictlyFenced => "strictly-fenced",
            Self::Fair => "fair",
            Self::Shared => "shared",
            Self::Permits => "permits",
            Self::StoredReentrancy => "stored-reentrancy",
            Self::Inspection => "inspection",
            Self::ForcedRelease => "forced-release",
            Self::Push => "push",
            Self::FailoverSafe => "failover-safe",
            Self::Detach => "detach",
            Self::Distributed => "distributed",
        }
    }
}

impl FromStr for Capability {
    type Err = Error;

    /// # Errors
    /// [`Error::Configuration`], listing the valid names.
    fn from_str(name: &str) -> Result<Self> {
        Self::all().find(|capability| capability.name() == name).ok_or_else(|| {
            let names: Vec<_> = Self::all().map(|known| format!("`{}`", known.name())).collect();
            Error::configuration(format!(
                "`{}` is not a capability; expected one of {}",
                redact_input(name).escape_debug(),
                names.join(", ")
            ))
        })
    }
}

impl fmt::Display for Capability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Cp => "consistency under failures (CP)",
            Self::Fenced => "fencing tokens",
            Self::StrictlyFenced => "strict fencing tokens",
            Self::Fair => "fair (FIFO) queue",
            Self::Shared => "shared mode",
            Self::Permits => "permits",
            Self::StoredReentrancy => {
                "re-entrancy across processes (on Redis, `stored_reentrancy=true`)"
            }
            Self::Inspection => "holder inspection",
            Self::ForcedRelease => "forced release",
            Self::Push => "release notifications",
            Self::FailoverSafe => "failover safety",
            Self::Detach => "support for detaching locks",
            Self::Distributed => "support for several machines",
        })
    }
}

/// Whether a backend favors availability or mutual exclusion during failures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Consistency {
    /// Favors availability. The text describes the failures that can result in two holders.
    Ap(&'static str),
    /// Becomes unavailable rather than grant a lock twice. The text states the assumptions.
    Cp(&'static str),
}

/// Whether held locks survive when another server takes over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Failover {
    /// Locks survive, because a majority stores each grant or the store has no replicas.
    Safe,
    /// Locks survive if replication is synchronous. The backend checks this whenever it connects,
    /// and calls [`Core::report_failover_risk`](crate::Core::report_failover_risk) otherwise.
    IfSynchronous,
    /// A failover can free a lock before its holder is notified.
    Unsafe,
}

/// How the store frees the lock of a crashed holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum LeaseKind {
    /// A TTL, on the claim or on a lease that claims share.
    Expires,
    /// A session that the server expires.
    Session,
    /// A database connection. The server frees the lock as soon as it detects a disconnect.
    Connection,
}

/// The guarantee that a backend's fencing tokens provide.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fencing {
    /// Tokens increase with every grant unless the store loses committed data.
    Strict,
    /// Tokens increase, but the server may reissue the most recent ones after a crash.
    UnlessServerCrashes,
    /// Tokens increase unless the server's clock steps backwards or a server with a lagging clock
    /// takes over.
    UnlessClockStepsBack,
    /// The backend issues no fencing tokens, and [`Guard::fence`](crate::Guard::fence) returns
    /// `None`.
    None,
}
