//! Redis-specific options.

use std::time::Duration;

use lockkit_core::support::SHORT_GRACE_PERIOD;
use lockkit_core::{Names, Prefix};

/// Redis-specific options. The URL parameters have the same names as the fields.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RedisOptions {
    /// The prefix of every key and channel: at most 128 bytes, without braces. Leave it empty to
    /// share locks with other libraries under the unprefixed name. Default: `lockkit:`.
    pub prefix: String,
    /// How lock names are stored. Use [`Names::Raw`] to share locks with other libraries. Default:
    /// `None`, which encodes names and, if the prefix is empty, warns once when that changes one.
    ///
    /// Every raw name is accepted. Any string or hash under the prefix counts as a held lock, because it
    /// cannot be told from another library's. `list` therefore shows the counter of Redisson's fenced lock,
    /// and a forced release deletes even a cache entry. With raw names, it refuses a foreign key without an
    /// expiry, so use `DEL` if that is a lock.
    pub names: Option<Names>,
    /// Whether grants carry a fencing token, which is the server's time in microseconds. Default:
    /// `true`.
    pub fences: bool,
    /// Whether the server queues the waiters of all clients in FIFO order. Every acquire then runs
    /// a script. Enable it on all clients of a key, because a client without it bypasses the queue.
    /// Default: `false`.
    pub fair: bool,
    /// Whether an owner can re-enter its lock through any client that has this option. Two processes
    /// with the same owner then both hold the key. Default: `false`.
    pub stored_reentrancy: bool,
    /// How exclusive claims are stored, except those with a stored owner. Default: [`Layout::String`].
    pub layout: Layout,
    /// How many replicas must confirm a write that grants or extends a claim; see
    /// [`RedisLock`](crate::RedisLock). Default: 0.
    ///
    /// Ordinary and forced releases do not wait, because losing one only keeps the key busy. If `detach` or
    /// a release with `min_hold` is not confirmed, it fails, but the primary may keep the lock all the
    /// same. A restarted replica can lose a confirmed write.
    pub wait_replicas: u32,
    /// How long to wait for the replicas' confirmation. Default: 100 ms.
    pub wait_timeout: Duration,
    /// How long no lock is granted after a restart or a failover, so that the holders of lost claims
    /// find out first. A period as long as the TTL also covers a holder that cannot reach the server.
    /// Default: 2 s.
    pub grace_period: Duration,
}

impl Default for RedisOptions {
    fn default() -> Self {
        Self {
            prefix: Prefix::DEFAULT.to_owned(),
            names: None,
            fences: true,
            fair: false,
            stored_reentrancy: false,
            layout: Layout::default(),
            wait_replicas: 0,
            wait_timeout: Duration::from_millis(100),
            grace_period: SHORT_GRACE_PERIOD,
        }
    }
}

/// How exclusive claims are stored, except those with a stored owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum Layout {
    /// A string key, as in redis-py's `Lock`. An uncontended acquire takes one round trip and runs
    /// no script.
    #[default]
    String,
    /// A hash, for locks shared with Redisson, which fails on string keys. Every acquire runs a
    /// script, and release notifications are exchanged with Redisson.
    Hash,
}
