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
//!
//! # URLs
//! `zks:` trusts only the authorities in `tls_ca`, and always verifies host names. Kerberos is untested,
//! and needs [`ZkLock::from_client`]. A `connect_timeout` above 3/5 of the TTL selects the default. These
//! names of other clients work too:
//!
//! | Parameter | Aliases |
//! | --- | --- |
//! | `tls_ca` | `cacert`, `ca_cert`, `ca_file`, `ca-file`, `cafile`, `ca` |
//! | `tls_cert` | `cert`, `cert_file`, `cert-file`, `certfile` |
//! | `tls_key` | `key`, `key_file`, `key-file`, `keyfile` |
//!
//! # Checks
//! `connect` and `ping` check the permissions and the hard quotas, and warn if the hosts are separate
//! ensembles, which fails the requirement `failover-safe`. A client compares the hosts only once, and skips
//! those that do not respond. It cannot compare them with [`ZkLock::from_client`] or a full quota. `lockkit
//! doctor` cannot read a server's role or version over TLS, and examines the ACLs of up to 1,000 children
//! of a private parent.
//!
//! Without the parent's delete permission, locks work, but only the server removes unused nodes.
//!
//! # Sessions
//! A client opens one session, with its own connection, for each TTL that it uses, and another for each 512
//! KiB of node paths. It does not learn its timeout again when it reconnects. If a session ends, its
//! holders are notified immediately, and its waiters continue on a new one.
//!
//! - Beyond several hundred waiters per session, further waiters poll instead of being notified.
//! - At most 32 waiters for free permits acquire at once, and the next ones follow two round trips later. A
//!   release makes the clients of these first waiters list the queue, once each. If the ACL lacks `w`,
//!   every waiting client does so.
//! - A waiter whose node is deleted rejoins the end of the queue.
//! - Empty lock nodes remain until the server or the client that created them deletes them.
//! - On ZooKeeper 3.5, renewals are not batched, and after a reconnect they need the create permission on
//!   the parent.
//!
//! # Rare failures
//! If a paused holder resumes and its server loses the leader within half a tick, the holder can consider
//! its lock held after the session has ended. Only the fencing token then protects the resource.
//!
//! A paused server can create a node for a claim that has ended. That node blocks the lock for up to a TTL.
//! On ZooKeeper 3.5 or with [`ZkLock::from_client`], it remains until the session ends.
//!
//! # Rotating a `digest` password
//! If `setAcl` was run without `-R`, clients that have the old password add the new one to the existing
//! nodes, when they next acquire or renew a lock, or use a job. If the URL sets `acl`, they do so only for
//! the `*%watermark` nodes of job records. Those nodes are permanent, so jobs fail until they admit the new
//! password. A lock that still denies it is unavailable until its holder releases it. With `acl` or
//! `names=raw`, the server must also have removed its node.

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
