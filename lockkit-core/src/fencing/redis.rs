//! The fencing check in Redis.
//!
//! **The record is frozen**, because services with different versions of lockkit share it. It is the
//! string `lockkit_fences:{TAG}:KEY`, whose value is the highest token in decimal. `KEY` is the
//! [encoded](crate::encoding) key of the lock, and `TAG` puts the record in the value's Cluster slot.

use super::FenceCheck;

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

/// The number of slots in a Redis Cluster.
const SLOTS: u16 = 16384;

/// The keys and arguments of one call of [`REDIS_SCRIPT`].
#[derive(Debug, Clone)]
#[non_exhaustive]
#[must_use = "nothing is checked until you run the script and verify its reply"]
pub struct RedisCall {
    /// The script's two keys: the value's, and that of the token's record.
    pub keys: Vec<Vec<u8>>,
    /// The script's arguments.
    pub args: Vec<Vec<u8>>,
}

impl FenceCheck {
    /// Returns the call of [`REDIS_SCRIPT`] that runs `command` on the single key `key`, unless the
    /// token is stale.
    ///
    /// ```
    /// # use lockkit_core as lockkit;
    /// # let check = lockkit::fencing::FenceCheck::from_token(lockkit::Key::new("lock:7")?, 42)?;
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
            [b"lockkit_fences:{", &tag_in_slot_of(key)[..], b"}:", lock.as_bytes()].concat();
        let token = self.token.to_string();
        let args = [token.as_bytes(), command.as_bytes()].into_iter().chain(args.iter().copied());
        RedisCall { keys: vec![key.to_vec(), record], args: args.map(<[u8]>::to_vec).collect() }
    }
}

/// Returns a hash tag that selects the Cluster slot of `key`.
fn tag_in_slot_of(key: &[u8]) -> Vec<u8> {
    let hashed = hash_tag(key).unwrap_or(key);
    if !hashed.is_empty() && !hashed.contains(&b'}') {
        return hashed.to_vec();
    }
    // No tag can be equal to this key, but every slot has a number below 110,000.
    let wanted = slot(hashed);
    let mut numbers = (0..=u32::MAX).map(|number| number.to_string().into_bytes());
    numbers.find(|number| slot(number) == wanted).unwrap_or_default()
}

/// The text between the first `{` and the next `}`, unless it is empty.
fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let start = key.iter().position(|byte| *byte == b'{')? + 1;
    let length = key[start..].iter().position(|byte| *byte == b'}')?;
    (length > 0).then(|| &key[start..start + length])
}

/// The CRC-16 (XMODEM) of `bytes`, modulo the number of slots.
fn slot(bytes: &[u8]) -> u16 {
    let mut crc = 0_u16;
    for byte in bytes {
        crc ^= u16::from(*byte) << 8;
        for _ in 0..8 {
            crc = if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 };
        }
    }
    crc % SLOTS
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::types::Key;

    #[test]
    fn golden() {
        let check = FenceCheck::from_token(Key::new("lock {7}").unwrap(), 42).unwrap();
        for (key, tag) in [("a:7", "a:7"), ("a:{7}:{8}", "7"), ("a{7", "a{7"), ("", "3560")] {
            let call = check.redis("SET", key, &[b"9"]);
            let record = format!("lockkit_fences:{{{tag}}}:lock%20%7B7%7D");
            assert_eq!(call.keys, [key.as_bytes(), record.as_bytes()]);
            assert_eq!(call.args, [&b"42"[..], b"SET", b"9"]);
        }
    }

    #[test]
    fn every_slot_has_a_short_tag() {
        let slots: BTreeSet<_> = (0..110_000).map(|n| slot(n.to_string().as_bytes())).collect();
        assert_eq!(slots.len(), usize::from(SLOTS));
    }
}
