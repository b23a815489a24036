//! Distributed locks on Redis, etcd, ZooKeeper, Kubernetes, PostgreSQL, MySQL and SQLite, behind
//! one trait.
//!
//! A URL selects the backend. lockkit renews held locks in the background, notifies the holder when
//! a lock is lost, and lets the lock of a crashed holder expire. Its futures run on any executor.
//!
//! ```
//! use lockkit::LockExt;
//!
//! #[tokio::main]
//! async fn main() -> lockkit::Result<()> {
//!     let lock = lockkit::connect("memory:").await?; // or "redis://localhost", ...
//!     // Waits up to 5 s for the key, and cancels the work if the lock is lost.
//!     lock.with("order:lock:1001", |_guard| async { println!("only one process is here") }).await
//! }
//! ```
//!
//! A lock alone cannot stop a paused process from writing after its lease has expired. Pass the
//! [fencing token](Guard::fence), which increases with each grant, to the protected resource, and
//! reject writes whose token is lower than the highest one seen. A *claim* is one acquisition of a key.
//!
//! # Items by task
//! | To | Start with | Also |
//! | --- | --- | --- |
//! | Connect | [`connect()`] or [`open`], which return a [`DistributedLock`] | [`connect_with_credentials`], [`Credentials`], [`CredentialsProvider`], [`CredentialsError`], [`Settings`], [`Names`], [`Memory`] |
//! | Acquire a lock | [`LockExt::acquire`], [`LockExt::with`], [`Guard`] | [`prelude`], [`Request`] for options such as the TTL, [`Key`], [`Mode`], [`Wait`], [`Owner`] |
//! | Share a pool, or lock several keys | [`LockExt::any`], [`LockExt::permit`], [`LockExt::all`] | [`all()`], [`Guards`] |
//! | Run a job once | `LockExt::on_schedule` (feature `schedule`), [`LockExt::once_per`] | `Schedule`, `Occurrence`, `ScheduleOutcome`, [`JobOutcome`] |
//! | Monitor jobs | [`LockExt::jobs`] | [`JobStatus`], [`JobState`] |
//! | Elect a leader | [`LockExt::lead`] | [`LockExt::observe`], [`Observer`] |
//! | Fill a cache entry | [`LockExt::single_flight`] | [`FillOptions`] |
//! | Reject a former holder's writes | [`fencing`], with any SQL or Redis driver | [`Request::stop_margin`] for a resource that cannot check tokens |
//! | Shut down | [`LockExt::close`] | |
//! | Handle errors | [`Error`], [`Result`] | [`NotAcquired`], [`Lost`], [`LossReason`], [`Interrupted`], [`Failure`] |
//! | Require guarantees | [`connect_with`], [`Require`] | [`Capabilities`], [`Capability`], [`Consistency`], [`Failover`], [`Fencing`], [`LeaseKind`] |
//! | Receive events | [`LockExt::subscribe`], `Metrics`, `Traces` | [`Subscriber`], [`Event`], [`EventKind`], [`Events`], [`Subject`] |
//! | Administer locks | [`DistributedLock::inspect`], [`DistributedLock::list`] | [`Holder`], [`Which`], [`Page`], [`Cursor`] |
//! | Change stores | [`migration`] | [`FenceOffset`] |
//! | Add a backend | [`backend`] | [`support`] |
//!
//! The rest is plumbing, which applications rarely name: the futures [`Acquire`], [`TryAcquire`] and
//! [`AcquireAll`], [`BootInstant`] and [`Token`]. Each backend's module and
//! client type are needed only to build a client without a URL.
//!
//! # Features
//! No feature is enabled by default. The in-process [`Memory`] backend (`memory:`) is always
//! available.
//!
//! | Feature | Enables |
//! | --- | --- |
//! | `redis` | `redis:`, `rediss:`, `redis+sentinel:`, `redis+cluster:` and `redlock:` URLs, Unix sockets, and the same for Valkey |
//! | `etcd` | `etcd:` and `etcds:` URLs; needs `protoc` to build |
//! | `zk` | `zk:` (or `zookeeper:`) and `zks:` URLs |
//! | `k8s` | `k8s:` URLs, for Kubernetes Leases; the application also enables a version feature of `k8s-openapi` |
//! | `postgres` | `postgres:` URLs |
//! | `mysql` | `mysql:` URLs, for MySQL and MariaDB |
//! | `sqlite` | `sqlite:` URLs, for processes on one machine |
//! | `redis-no-provider`, `etcd-no-provider`, `postgres-no-provider`, `mysql-no-provider`, `k8s-no-provider` | The backend without aws-lc-rs; see below |
//! | `ring` | ring as the TLS crypto provider of those backends |
//! | `ap` | The backend that favours availability: `redis` |
//! | `cp` | The consensus-based backends: `etcd` and `zk` |
//! | `blocking` | The `blocking` module: a synchronous version of the API |
//! | `schedule` | `LockExt::on_schedule`: jobs on a cron schedule |
//! | `tower` | The `tower` module: middleware that holds a lock during each request |
//! | `config` | `config::Config`: named locks from a TOML file and environment variables |
//! | `metrics` | `Metrics`, a [`Subscriber`] for version 0.25 of the `metrics` crate |
//! | `metrics-0-24` | The same for version 0.24, which has its own global recorder |
//! | `tracing` | `Traces`, a [`Subscriber`] for the `tracing` crate |
//! | `testing` | The `testing` module: a lock for your own tests, which follows tokio's paused time |
//! | `tls` | The `support::tls` module, for your own backend. It needs `ring` or an installed provider |
//! | `cli` | The `lockkit` command-line tool, and the `cli` module for building it with your own backend |
//!
//! The network backends use rustls with aws-lc-rs. If your application uses ring, rustls then has
//! no default provider, and your own TLS code panics unless you install one. To avoid aws-lc-rs,
//! use the `-no-provider` features, and either enable `ring` or install your own provider before
//! you create a client. `zk` always builds aws-lc-rs, and the SQL driver encrypts only with
//! aws-lc-rs or ring.
//!
//! lockkit uses the installed provider, or else aws-lc-rs, or else ring. With none of them, a URL that
//! needs TLS fails with [`Error::Configuration`]. Some drivers need a process-wide provider, which lockkit
//! installs if there is none: ZooKeeper over TLS, SQL connections with `verify-ca` or with `require` and a
//! CA, and a `redis::Client` with its own certificates.
//!
//! If you depend on `lockkit-redis`, `lockkit-etcd` or `lockkit-k8s` directly, set `default-features =
//! false` to leave out aws-lc-rs. `lockkit-sql` has the same features as this crate.

#![cfg_attr(docsrs, feature(doc_cfg))]

// This crate re-exports `lockkit-core` and the backends, and adds:
//   connect           backend selection by URL scheme
//   migration/        a client that holds each key in two stores
//   blocking          synchronous versions of the connect functions
//   config/           named locks
//   metrics/, traces  event subscribers
//   cli/              the command-line tool

#[cfg(feature = "blocking")]
pub mod blocking;
#[cfg(all(feature = "cli", unix))]
pub mod cli;
#[cfg(feature = "config")]
pub mod config;
mod connect;
#[cfg(any(feature = "metrics", feature = "metrics-0-24"))]
mod metrics;
pub mod migration;
#[cfg(feature = "tracing")]
mod traces;

pub use connect::{connect, connect_with, connect_with_credentials, open};
#[cfg(feature = "tower")]
pub use lockkit_core::tower;
pub use lockkit_core::{
    Acquire, AcquireAll, BootInstant, Capabilities, Capability, Consistency, Credentials,
    CredentialsError, CredentialsProvider, Cursor, DistributedLock, Error, Event, EventKind,
    Events, Failover, Failure, FenceOffset, Fencing, FillOptions, Guard, Guards, Holder,
    Interrupted, JobOutcome, JobState, JobStatus, Key, LeaseKind, LockExt, LossReason, Lost,
    Memory, Mode, Names, NotAcquired, Observer, Owner, Page, Request, Require, Result, Settings,
    Subject, Subscriber, Token, TryAcquire, Wait, Which, all, fencing, support,
};
#[cfg(feature = "schedule")]
pub use lockkit_core::{Occurrence, Schedule, ScheduleOutcome};
#[cfg(feature = "etcd-no-provider")]
#[cfg_attr(docsrs, doc(cfg(feature = "etcd")))]
pub use lockkit_etcd::{self as etcd, EtcdLock};
#[cfg(feature = "k8s-no-provider")]
#[cfg_attr(docsrs, doc(cfg(feature = "k8s")))]
pub use lockkit_k8s::{self as k8s, K8sLock};
#[cfg(feature = "redis-no-provider")]
#[cfg_attr(docsrs, doc(cfg(feature = "redis")))]
pub use lockkit_redis::{self as redis, RedisLock};
#[cfg(any(
    feature = "postgres-no-provider",
    feature = "mysql-no-provider",
    feature = "sqlite"
))]
#[cfg_attr(docsrs, doc(cfg(any(feature = "postgres", feature = "mysql", feature = "sqlite"))))]
pub use lockkit_sql as sql;
#[cfg(any(feature = "postgres-no-provider", feature = "mysql-no-provider"))]
#[cfg_attr(docsrs, doc(cfg(any(feature = "postgres", feature = "mysql"))))]
pub use lockkit_sql::SqlLock;
#[cfg(feature = "sqlite")]
pub use lockkit_sql::SqliteLock;
#[cfg(feature = "zk")]
pub use lockkit_zk::{self as zk, ZkLock};

#[cfg(any(feature = "metrics", feature = "metrics-0-24"))]
pub use crate::metrics::Metrics;
#[cfg(feature = "tracing")]
pub use crate::traces::Traces;

/// The two traits whose methods applications call.
///
/// ```
/// use lockkit::prelude::*;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> lockkit::Result<()> {
/// let lock = lockkit::Memory::new();
/// let _guard = lock.acquire("report").await?; // from `LockExt`
/// assert!(lock.inspect("report").await?.is_some()); // from `DistributedLock`
/// # Ok(())
/// # }
/// ```
pub mod prelude {
    pub use lockkit_core::{DistributedLock, LockExt};
}

/// Utilities for testing code that uses locks.
#[cfg(feature = "testing")]
pub mod testing {
    pub use lockkit_core::Clock;
    pub use lockkit_core::testing::TestLock;
}

/// Types for implementing a backend. Start with [`ClaimOps`](backend::ClaimOps), and
/// [`register`](backend::register) the result. [`support`] has optional building blocks, so a backend
/// needs no other crate of lockkit.
pub mod backend {
    pub use crate::connect::registry::register;

    pub use lockkit_core::{
        Admin, AdminOps, Administrator, Attempt, Baseline, Bell, Claim, ClaimOps, ClockSample,
        Contender, Core, Deadline, Descriptor, Lease, Member, OperationCounter, PerRuntime, Prefix,
        Priority, Released, Renewal, Resumption, Server, SharedLease, Stage, Wake, Watched,
        encoding, listing, on_background_runtime, until_handed_off, url,
    };
}

/// Runs the README's code blocks as doctests.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
mod readme {}

/// Runs the manual's code blocks as doctests. rustdoc takes an untagged or indented block for Rust,
/// so every other block in these pages needs a language tag.
#[cfg(all(
    doctest,
    feature = "blocking",
    feature = "metrics",
    feature = "postgres",
    feature = "schedule",
    feature = "testing",
    feature = "tracing"
))]
mod guides {
    #[doc = include_str!("../docs/guide/cache-fills.md")]
    mod cache_fills {}
    #[doc = include_str!("../docs/guide/choosing.md")]
    mod choosing {}
    #[doc = include_str!("../docs/guide/getting-started.md")]
    mod getting_started {}
    #[doc = include_str!("../docs/guide/jobs.md")]
    mod jobs {}
    #[doc = include_str!("../docs/guide/kinds-of-locks.md")]
    mod kinds_of_locks {}
    #[doc = include_str!("../docs/guide/leaders.md")]
    mod leaders {}
    #[doc = include_str!("../docs/guide/operating.md")]
    mod operating {}
    #[doc = include_str!("../docs/guide/testing-your-code.md")]
    mod testing_your_code {}
    #[doc = include_str!("../docs/reference/connecting.md")]
    mod connecting {}
}
