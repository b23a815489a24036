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
