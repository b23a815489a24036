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
//!
//! # Credentials
//! lockkit supports tokens, X.509 version 3 client certificates, and plugins that return a token. Each file
//! is limited to 4 MiB. A plugin must finish within 30 s, and can prompt only if standard input is a
//! terminal. For anything else, use [`K8sLock::from_client`].
//!
//! While a file is invalid or a plugin fails, the client keeps its previous credentials. It never changes
//! its context, server or namespace.
//!
//! # Permissions
//! Without the verbs `get`, `create` or `update`, `connect` fails. The other verbs cause warnings if they
//! are missing:
//!
//! - Without `delete`, Leases accumulate, and job records cannot be removed.
//! - Without `list`, expired Leases accumulate, keys and jobs cannot be listed, and job records cannot be
//!   migrated.
//! - Without `watch`, waiters poll.
//!
//! # Requests
//! A client has up to 40 requests in progress, each on its own connection. It also watches up to 64 keys,
//! and the waiters of further keys poll.
//!
//! After a 429 response, it honours `Retry-After` for up to 8 s, but still renews and releases locks and
//! writes job records. An operation that cannot wait fails with `Unavailable`, and a waiter retries it.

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
