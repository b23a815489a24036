//! The fencing check in Redis.
//!
//! **The record is frozen**, because services with different versions of lockkit share it. It is the
//! string `lockkit_fences:{TAG}:KEY`, whose value is the highest token in decimal. `KEY` is the
//! [encoded](crate::encoding) key of the lock, and `TAG` puts the record in the value's Cluster slot.

use std::fmt;

use super::{FenceCheck, redis_slot};
use crate::util::redact_bytes;

/// The check in Redis and Valkey. Run it with `EVAL` and a [`RedisCall`], on the primary.
///
/// It runs the call's command only if the token is not stale. It returns two values: the integer for
/// [`FenceCheck::verify`] as a string, and the command's reply, which is nil for a stale token.
// Lua's numbers are exact only up to 2^53. Decimal strings compare by length, and then by digits.
pub const REDIS_SCRIPT: &str = "\
local token, latest = ARGV[1], redis.call('GET', KEYS[2]) or ''
if #latest > #token or (#latest == #token and latest > token) then return {latest, false} end
if latest ~= token then redis.call('SET', KEYS[2], token) end
return {token, redis.call(ARGV[2], KEYS[1], unpack(ARGV, 3))}";

/// The keys and arguments of one call of [`REDIS_SCRIPT`].
#[derive(Clone)]
#[non_exhaustive]
#[must_use = "nothing is checked until you run the script and verify its reply"]
pub struct RedisCall {
    /// The script's two keys: the value's, and that of the token's record.
    pub keys: Vec<Vec<u8>>,
    /// The script's arguments.
    pub args: Vec<Vec<u8>>,
}

impl fmt::Debug for RedisCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys: Vec<_> = self.keys.iter().map(|key| redact_bytes(key)).collect();
        f.debug_struct("RedisCall").field("keys", &keys).field("args", &self.args).finish()
    }
}

impl FenceCheck {
    /// Returns the call of [`REDIS_SCRIPT`] that runs `command` on the single key `key`, unless the
    /// token is stale.
    ///
    /// ```
    /// # use lockkit_core as lockkit;
    /// # let check = lockkit::fencing::FenceCheck::from_token("lock:7", 42)?;
    /// let read = check.redis("GET", "stock:7", &[]);
    /// let write = check.redis("SET", "stock:7", &[b"9", b"EX", b"60"]);
    /// assert_eq!(write.keys[1], b"lockkit_fences:{stock:7}:lock:7");
    /// # Ok::<_, lockkit::Error>(())
    /// ```
    ///
    /// Read through the script too, because that records the token. Otherwise a former holder can still
    /// write between your read and your write. An integer reply passes through Lua, which rounds it
    /// above 2^53.
    ///
    /// The token is recorded in a key that starts with `lockkit_fences:`, and never expires. There is one
    /// for each lock key and value, or for each hash tag if the values have one. **If that record is
    /// evicted, expired, deleted or lost in a failover, the script accepts any token** until the current
    /// holder's next call.
    pub fn redis(&self, command: &str, key: impl AsRef<[u8]>, args: &[&[u8]]) -> RedisCall {
        let key = key.as_ref();
        let lock = self.key.encoded();
        let record =
            [b"lockkit_fences:{", &redis_slot::tag_for(key)[..], b"}:", lock.as_bytes()].concat();
        let token = self.token.to_string();
        let args = [token.as_bytes(), command.as_bytes()].into_iter().chain(args.iter().copied());
        RedisCall { keys: vec![key.to_vec(), record], args: args.map(<[u8]>::to_vec).collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden() {
        let check = FenceCheck::from_token("lock {7}", 42).unwrap();
        for (key, tag) in [("a:7", "a:7"), ("a:{7}:{8}", "7"), ("a{7", "a{7"), ("", "3560")] {
            let call = check.redis("SET", key, &[b"9"]);
            let record = format!("lockkit_fences:{{{tag}}}:lock%20%7B7%7D");
            assert_eq!(call.keys, [key.as_bytes(), record.as_bytes()]);
            assert_eq!(call.args, [&b"42"[..], b"SET", b"9"]);
        }
    }
}
