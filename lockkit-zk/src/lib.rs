//! The ZooKeeper backend of lockkit.
//!
//! [`ZkLock`] connects to a single server or an ensemble:
//!
//! ```no_run
//! # async fn example() -> lockkit_core::Result<()> {
//! # mod lockkit { pub use {lockkit_core::{self as backend, LockExt}, lockkit_zk::ZkLock}; }
//! use lockkit::backend::url::ConnectUrl;
//! use lockkit::{LockExt, ZkLock};
//!
//! let lock = ZkLock::from_url(&ConnectUrl::parse("zk://h1,h2,h3/app?ttl=10s")?)?;
//! let guard = lock.acquire("order:lock:1001").await?;
//! // Pass the fencing token, `guard.fence()`, to the protected resource.
//! guard.release().await
//! # }
//! ```

// Each module imports only from those below it:
//
// descriptor  URL schemes
// lock        the public type and its capabilities
// admin/      inspection, forced release, watermarks, diagnostics, benchmark baseline
// contender/  acquire, wait, renew and release for one claim
// notify/     watches that wake waiters
// store/      a client's shared state, and operations on nodes
// session/    session pool, rotated credentials, liveness proofs, batched renewal, orphan cleanup,
//             uncontended fast path
// client/     connections and TLS
// format/     paths, node names, node data, queue order, and the nodes of other recipes
// config/     URL and options
// error       classification of driver errors

mod acl;
mod admin;
mod client;
mod config;
mod contender;
mod descriptor;
mod error;
mod format;
mod lock;
mod notify;
mod session;
mod store;

pub use config::{Layout, ZkOptions};
pub use descriptor::DESCRIPTOR;
pub use lock::ZkLock;
