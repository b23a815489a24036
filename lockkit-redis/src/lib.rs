//! Redis backends of lockkit.
//!
//! [`RedisLock`] works with a standalone server, Sentinel, Cluster or Redlock. The URL selects the
//! deployment:
//!
//! ```no_run
//! # async fn example() -> lockkit_core::Result<()> {
//! # mod lockkit { pub use {lockkit_core::{self as backend, LockExt}, lockkit_redis::RedisLock}; }
//! use lockkit::backend::url::ConnectUrl;
//! use lockkit::{LockExt, RedisLock};
//!
//! let lock = RedisLock::from_url(&ConnectUrl::parse("redis://localhost/0?ttl=10s")?)?;
//! let guard = lock.acquire("order:lock:1001").await?;
//! // ... pass the fencing token, `guard.fence()`, to the protected resource ...
//! guard.release().await
//! # }
//! ```
//!
//! # Other clients' URLs
//! The URLs of the `redis` crate, redis-py, Celery, go-redis, ioredis and Lettuce work too. lockkit ignores
//! `protocol`, and their settings for pools, retries, timeouts and client names. However, `timeout` and
//! `connect_timeout` have lockkit's meaning.
//!
//! | Theirs | lockkit's |
//! | --- | --- |
//! | `user`, `pass` (also over TCP) | `username`, `password` |
//! | `sentinelUsername`, `sentinelPassword` | `sentinel_username`, `sentinel_password` |
//! | `database`, `virtual_host` | `db` |
//! | `ssl`, `ssl_ca_certs`, `ssl_certfile`, `ssl_keyfile` | `tls`, `tls_ca`, `tls_cert`, `tls_key` |
//! | `#insecure`, `ssl_cert_reqs=none`, `skip_verify=true`, `verifyPeer=NONE` | `tls_insecure=true`, which excludes `tls_ca` |
//!
//! Other TLS settings are refused, such as ciphers, OCSP or skipping only the host name check. So are
//! `keyPrefix`, `addr`, `master_name` and `sentinelMasterId`, which select other keys or servers, any other
//! fragment, and a parameter with two values. TLS files need `tls=true` or `rediss:`. A cluster has only
//! database 0, and a Redlock URL must list each server once.
//!
//! `redis://name@host` has a user but no password. lockkit cannot log in with that, so it warns and
//! connects as the default user. For a `nopass` user, give any password.
//!
//! # Checks and permissions
//! Before its first grant, a client compares the hosts of its URL. It waits up to 500 ms for them, and
//! skips those that do not respond or deny the commands. With Redlock, a refusal applies only to the
//! instances concerned.
//!
//! `connect` fails if a required permission is missing, even on one Redlock instance. If you revoke one
//! later, requests fail without a retry, unless a Redlock majority still accepts them. If a client can no
//! longer publish or subscribe, it warns, and waiters poll. Before Redis 6.2, detecting a demotion needs
//! `+role`.
//!
//! # Connections and batches
//! A client usually has three connections to each server: one for each tokio runtime that calls it, and two
//! for renewals and background requests. `wait_replicas` adds four. Waiters add one, or two for Redisson in
//! a cluster. Checking an unresponsive connection temporarily adds up to four. To diagnose a failing first
//! handshake, the client may send an unencrypted `PING` and `TIME`, without credentials. It never falls
//! back from TLS.
//!
//! A client is fastest with *plain* claims, which are exclusive, have no stored owner, and use neither
//! `fair=true` nor `layout=hash`. Except with Redlock, it batches their acquires and releases, and chains
//! them unless `fences=false`. It also batches the renewals of all claims that are stored as strings.
//! Nothing is batched in a cluster or with `wait_replicas`.
//!
//! # Failures
//! - Claims expire by the server's wall clock. If it steps forward by more than a tenth of the TTL, or
//!   about 1 s for `lockkit run`, they expire before their holders' deadlines.
//! - After a manual failover or a slot migration, fencing tokens keep increasing only if the new primary's
//!   clock is not behind at all.
//! - At `maxclients`, or with a rejected password, the open connections keep working.
//! - Shared claims and permits are lost if the migration of their cluster slot outlasts their TTL.
//!   Exclusive claims are still renewed.
//!
//! ## Eviction
//! On a server with a `volatile-*` policy, an evicted lock keeps its holder, `inspect` and `list` show it,
//! and the next renewal restores its key. Acquires and releases are not batched there, and an evicted fair
//! queue forgets its order. Later acquires delete the records of crashed holders, up to 16 each, and in a
//! cluster only those of the same slot.
//!
//! Other libraries and users without `INFO` keep no records. If one takes an evicted lock, the first holder
//! finds out at a renewal that meets the new claim. If one deletes the key, the lock stays busy until the
//! holder releases it or its lease ends. Once the server has evicted any key, that holder can still renew
//! it.
//!
//! ## Job records
//! A client warns when it first writes a job's record to a server that has `appendonly no`, has an
//! `allkeys-` eviction policy, or denies `INFO`. Except with Redlock, it also warns if the server has more
//! replicas than `wait_replicas`.
//!
//! A schedule without a record fails once if the server has started with `appendonly no` since the latest
//! occurrence, or has evicted keys under an `allkeys-` policy. With Redlock, that must apply to a majority
//! of the instances, including those that do not respond. This check needs `INFO`, and does not detect
//! `FLUSHALL`, a failover, a deleted append-only file, or a restart before the occurrence.
//!
//! ## Redlock
//! An instance lacks a claim if it has lost its data, was unreachable at the grant, or has missed the
//! renewals for a full TTL. One that has restarted does not vote for new claims during its grace period. On
//! each instance, an attempt follows its own client's releases of the key, so a hand-over within a client
//! stores the new claim on every healthy instance.
//!
//! Job records also need a majority, and each call of the job repairs missing copies. Without `appendonly`,
//! a record is lost if every instance restarts between two calls. `forget_job` needs every instance,
//! because a read would otherwise restore the record.

// Each module imports only from the modules below it:
//
// descriptor    URL schemes
// lock          the public type
// admin/        inspect, list, forced release, watermarks, server information, preflight, baseline
// contender/    acquire, renew and release, on a single primary or with Redlock
// notify/       release notifications over pub/sub
// client/       connections, request routing and failover
// format/       key names, values and Lua scripts
// config/       URL parsing, options and capabilities
// error         classification of driver errors

mod admin;
mod client;
mod config;
mod contender;
mod descriptor;
mod error;
mod format;
mod lock;
mod notify;

pub use config::options::{Layout, RedisOptions};
pub use descriptor::DESCRIPTOR;
pub use lock::RedisLock;
