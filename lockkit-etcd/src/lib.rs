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
//!
//! # URLs
//! Do not write `http://` before a host. The TLS parameters require `etcds:`, and `tls_insecure` cannot be
//! combined with `tls_ca`. These names of other clients work too:
//!
//! | Parameter | Aliases |
//! | --- | --- |
//! | `tls_ca` | `cacert`, `ca_cert`, `ca_file`, `ca-file`, `cafile`, `trusted-ca-file` |
//! | `tls_cert` | `cert`, `cert_file`, `cert-file`, `certfile` |
//! | `tls_key` | `key`, `key_file`, `key-file`, `keyfile` |
//! | `tls_insecure` | `insecure-skip-tls-verify` |
//! | `connect_timeout` | `dial-timeout`, `dial_timeout` |
//!
//! # Credentials
//! You can deploy the credentials before you run `etcdctl auth enable`. With a role that does not cover the
//! whole prefix, `detach` fails, and releases the lock. If etcd rejects a rotated password, the client
//! warns and uses the previous one. A rejected client certificate causes either a `Permission` or an
//! `Unavailable` error, because the connection may close first.
//!
//! # Hosts
//! A client opens one connection per host, and temporarily a second while it checks the first. It sends its
//! requests and watches to one member, and moves to the next if that one fails or is slow. While the leader
//! is stalled, it stays with a follower, and new locks get a new lease.
//!
//! A client compares its hosts when it connects, or at its first acquire, and skips those that do not
//! respond. If some belong to another cluster, it fails the requirement `failover-safe`, but still renews
//! held locks. Standalone servers with etcd's default peer URL all report the same cluster ID, so a URL
//! with several of them fails that requirement too. If the cluster ID changes, the client warns, and
//! follows once a majority of its hosts report the new one. Until then, it uses only the old cluster.
//!
//! # Failures
//! After an election or restart, the clients' clocks decide when the locks end that no process renews:
//! those that are kept for their `min_hold`, or detached. The next client that wants the lock deletes the
//! overdue claim. If its clock is 5 s ahead of the holder's, it does so 5 s early. A detached claim can be
//! resumed until it is deleted.
//!
//! When the storage quota is exceeded, new claims, `min_hold` and `detach` fail. A claim whose release has
//! failed may remain until there is space.
//!
//! # gRPC proxy
//! The client detects `etcd grpc-proxy`, and keeps its guarantees behind it. An acquire can take 0.5 s
//! longer, and a holder's deadline is up to 1 s earlier. A holder that is paused or partitioned during a
//! keep-alive can block the lock for a second TTL. With etcd 3.7, the proxy's keep-alives carry no auth
//! token.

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
