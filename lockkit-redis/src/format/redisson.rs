//! The channels on which Redisson announces releases. `scripts/redisson.lua` publishes to them.
//!
//! lockkit exchanges release notifications with Redisson's plain and read/write locks, and notifies
//! up to 64 waiters of its fair lock. If the ACL denies some of these notifications, the others
//! still work. The client then warns if it has an empty prefix or raw names, or if it cannot
//! publish on `redisson_lock__channel:*`. Before Redis 7, each denial is added to `ACL LOG`.

use super::keys::Keys;
use super::slot;

/// How a client exchanges release notifications with Redisson.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Redisson {
    /// The client does not share locks with Redisson.
    Off,
    /// With `PUBLISH` and `SUBSCRIBE`.
    Classic,
    /// Also with `SPUBLISH` and `SSUBSCRIBE`, which Redisson prefers in a cluster.
    Sharded,
}

/// The start of the channel of `RLock`, and that of `RReadWriteLock`.
pub(crate) const CHANNELS: [&str; 2] = ["redisson_lock__channel:", "redisson_rwlock:"];

/// The code of the error that a script reports if the ACL prevents it from notifying Redisson.
pub(crate) const DENIED: &str = "REDISSON";

/// The details of a [`DENIED`] error that affects the waiters of the plain `RLock`.
pub(crate) const DENIED_PLAIN_LOCK: &str = "PUBLISH redisson_lock__channel:*";

impl Redisson {
    /// The channels of one lock, in the order of [`CHANNELS`]. Returns `None` if Redisson cannot be
    /// using the lock.
    pub(crate) fn channels(self, keys: &Keys) -> Option<[Vec<u8>; 2]> {
        if self == Self::Off {
            return None;
        }
        let base = &**keys.base();
        let (open, close): (&[u8], &[u8]) =
            if base.contains(&b'{') { (b"", b"") } else { (b"{", b"}") };
        let channels = CHANNELS.map(|start| [start.as_bytes(), open, base, close].concat());
        // In a cluster, Redisson fails on a name whose channel is in another slot, such as `a{}b`.
        (self == Self::Classic || slot::of(&channels[0]) == keys.slot()).then_some(channels)
    }

    /// The arguments of `notify_redisson` in the scripts: the channel and the sharding flag.
    pub(crate) fn script_args(self, keys: &Keys) -> [Vec<u8>; 2] {
        let channel = self.channels(keys).map_or_default(|[lock, _]| lock);
        [channel, if self == Self::Sharded { "1" } else { "0" }.into()]
    }
}

/// Which of [`CHANNELS`] `channel` is. Returns `None` for lockkit's channels, which are not UTF-8.
pub(crate) fn channel_kind(channel: &[u8]) -> Option<usize> {
    let channel = str::from_utf8(channel).ok()?;
    CHANNELS.iter().position(|start| channel.starts_with(start))
}

#[cfg(test)]
mod tests {
    use lockkit_core::Prefix;

    use super::*;

    #[test]
    fn channels_are_named_as_redisson_names_them() {
        let channels = |redisson: Redisson, name| {
            let keys = Keys::new(&Prefix::new("p:").unwrap(), name);
            redisson.channels(&keys).map(|all| all.map(|one| String::from_utf8(one).unwrap()))
        };
        let plain = ["redisson_lock__channel:{p:a}", "redisson_rwlock:{p:a}"];
        assert_eq!(channels(Redisson::Sharded, "a").unwrap(), plain);
        assert_eq!(channels(Redisson::Sharded, "a{1}").unwrap()[1], "redisson_rwlock:p:a{1}");
        assert_eq!(channels(Redisson::Classic, "a{}b").unwrap()[1], "redisson_rwlock:p:a{}b");
        assert_eq!(channels(Redisson::Sharded, "a{}b"), None);
        assert_eq!(channels(Redisson::Off, "a"), None);
    }
}
