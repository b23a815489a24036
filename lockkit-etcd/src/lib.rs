//! The etcd backend of lockkit.
//!
//! [`EtcdLock`] connects to one server or a cluster:
//!
//! ```no_run
//! # async fn example() -> lockkit_core::Result<()> {
//! # mod lockkit { pub use {lockkit_core::{self as backend, LockExt}, lockkit_etcd::EtcdLock}; }
//! use lockkit::backend::url::ConnectUrl;
//! use lockkit::{EtcdLock, LockExt};
//!
//! let lock = EtcdLock::from_url(&ConnectUrl::parse("etcd://h1,h2,h3?ttl=10s")?)?;
//! let guard = lock.acquire("order:lock:1001").await?;
//! // Do the work, and pass the fencing token `guard.fence()` to the protected resource.
//! guard.release().await
//! # }
//! ```
//!
//! Building this crate needs `protoc` with its bundled `.proto` files.

// Each module imports only from those below it.
//
// descriptor   URL schemes
// lock         the public type and its capabilities
// admin/       ping, inspect, list, force release, watermarks, server information, benchmark baseline
// contender/   acquire, renew, release and resume one claim
// shared       the state that all claims of a client share
// batch        one transaction for the creates or deletes of many claims
// deployment/  checks of the hosts, for warnings, `Require` and `doctor`
// notify/      release notifications, through watches
// session/     leases, keep-alives, batched renewals and reusable key suffixes
// client/      connections, failover and the identity of the cluster
// format/      stored keys and values (frozen)
// config       URL and options
// error        classification of driver errors

mod admin;
mod batch;
mod client;
mod config;
mod contender;
mod deployment;
mod descriptor;
mod error;
mod format;
mod lock;
mod notify;
mod session;
mod shared;

pub use config::EtcdOptions;
pub use descriptor::DESCRIPTOR;
pub use lock::EtcdLock;
