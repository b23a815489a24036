//! The Kubernetes backend of lockkit. It stores each lock in a `coordination.k8s.io/v1` Lease.
//!
//! ```no_run
//! # async fn example() -> lockkit_core::Result<()> {
//! # mod lockkit { pub use {lockkit_core::{self as backend, LockExt}, lockkit_k8s::K8sLock}; }
//! use lockkit::backend::url::ConnectUrl;
//! use lockkit::{K8sLock, LockExt};
//!
//! let lock = K8sLock::from_url(&ConnectUrl::parse("k8s://default?ttl=15s")?)?;
//! let guard = lock.acquire("order:lock:1001").await?;
//! // Do the work, and pass the fencing token `guard.fence()` to the protected resource.
//! guard.release().await
//! # }
//! ```
//!
//! The application must enable one version feature of `k8s-openapi`, either directly or through this
//! crate's `latest` feature. Any version works.

// Each module imports only from those below it.
//
// descriptor   the entry for `lockkit::connect`, and the Role
// lock         the public type and its capabilities
// admin/       ping, inspect, list, force release, watermarks, server information, benchmark baseline
// contender    acquire, renew, release and resume one claim
// shared       the state that all claims of a client share
// sweep        deletion of expired Leases
// notify       release notifications, through watches
// leases       reads and conditional writes of Leases
// expiry       when a Lease may be taken over
// client/      requests, connections and credentials
// format/      stored names and records (frozen)
// config       URL and options
// error        classification of responses

mod admin;
mod client;
mod config;
mod contender;
mod descriptor;
mod error;
mod expiry;
mod format;
mod leases;
mod lock;
mod notify;
mod shared;
mod sweep;

pub use config::K8sOptions;
pub use descriptor::DESCRIPTOR;
pub use lock::K8sLock;
