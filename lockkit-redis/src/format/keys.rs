//! The names of a lock's keys and channels. **Frozen:** other lockkit versions use the same names.
//!
//! Claims are stored under the base key, `prefix + encoded name`. A helper key consists of the
//! prefix, the byte 0xFF, its kind, and the base key in braces. Encoded names contain neither
//! braces nor 0xFF, so a helper key never collides with a base key and always shares its cluster
//! slot.

use std::sync::Arc;

use lockkit_core::{Key, Prefix, Token};

use crate::config::options::Layout;

const HELPER_MARKER: u8 = 0xFF;

/// The number of hash slots in Redis Cluster.
pub(crate) const SLOTS: u16 = 16_384;

/// The keys and channels of one lock.
#[derive(Debug, Clone)]
pub(crate) struct Keys {
    prefix: Prefix,
    base: Arc<[u8]>,
    slot: u16,
}

impl Keys {
    pub(crate) fn new(prefix: &Prefix, key: &Key) -> Self {
        Self::with_base(prefix, [prefix.as_bytes(), key.encoded().as_bytes()].concat())
    }

    /// Temporary keys for the preflight check, which cannot collide with a lock.
    pub(crate) fn probe(prefix: &Prefix, token: Token) -> Self {
        let mut base = prefix.as_bytes().to_vec();
        base.push(HELPER_MARKER);
        base.extend_from_slice(format!("probe:{token}").as_bytes());
        Self::with_base(prefix, base)
    }

    /// The key of a watermark, which cannot collide with a lock.
    pub(crate) fn watermark(prefix: &Prefix, name: &Key) -> Self {
        let name = name.encoded();
        let base = [prefix.as_bytes(), &[HELPER_MARKER], b"watermark:", name.as_bytes()].concat();
        Self::with_base(prefix, base)
    }

    fn with_base(prefix: &Prefix, base: Vec<u8>) -> Self {
        // The base key has no hash tag, so the whole key is hashed.
        let slot = crc16(&base) % SLOTS;
        Self { prefix: prefix.clone(), base: base.into(), slot }
    }

    /// The key that stores the claims.
    pub(crate) fn base(&self) -> &Arc<[u8]> {
        &self.base
    }

    fn helper(&self, kind: &str) -> Vec<u8> {
        let mut key =
            Vec::with_capacity(self.prefix.as_str().len() + self.base.len() + kind.len() + 3);
        key.extend_from_slice(self.prefix.as_bytes());
        key.push(HELPER_MARKER);
        key.extend_from_slice(kind.as_bytes());
        key.push(b'{');
        key.extend_from_slice(&self.base);
        key.push(b'}');
        key
    }

    /// All keys of the lock, in the order of the scripts' `KEYS`.
    pub(crate) fn all(&self) -> [Vec<u8>; 5] {
        let helpers = ["info", "writer", "queue", "places"].map(|kind| self.helper(kind));
        let [info, writer, queue, places] = helpers;
        [self.base.to_vec(), info, writer, queue, places]
    }

    /// The channel for release notifications.
    pub(crate) fn channel(&self) -> Vec<u8> {
        self.helper("wake")
    }

    /// A channel without subscribers, for releases that should not wake any waiter.
    pub(crate) fn quiet_channel(&self) -> Vec<u8> {
        self.helper("quiet")
    }

    /// Redisson's channel for release notifications. It is empty for [`Layout::String`], and the
    /// scripts then do not publish to it.
    pub(crate) fn redisson_channel(&self, layout: Layout) -> Vec<u8> {
        match layout {
            Layout::Hash => [b"redisson_lock__channel:{", &*self.base, b"}"].concat(),
            Layout::String => Vec::new(),
        }
    }

    pub(crate) fn slot(&self) -> u16 {
        self.slot
    }
}

/// The checksum that Redis Cluster uses to map keys to slots.
fn crc16(bytes: &[u8]) -> u16 {
    crc16::State::<crc16::XMODEM>::calculate(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::parse_prefix;

    fn keys(text: &str, name: &str) -> Keys {
        Keys::new(&parse_prefix(text).unwrap(), &Key::new(name).unwrap())
    }

    /// FROZEN: other lockkit versions and clients in other languages use these names.
    #[test]
    fn golden_names() {
        let keys = keys("lockkit:", "order:{lock} 1");
        let name = "lockkit:order:%7Block%7D%201";
        let helper = |kind: &str| [b"lockkit:\xFF", kind.as_bytes()].concat();
        assert_eq!(&**keys.base(), name.as_bytes());
        let expected = ["info", "writer", "queue", "places"]
            .map(|kind| [&helper(kind)[..], b"{", name.as_bytes(), b"}"].concat());
        assert_eq!(keys.all()[1..], expected);
        assert_eq!(keys.channel(), [&helper("wake")[..], b"{", name.as_bytes(), b"}"].concat());
        assert_eq!(
            keys.redisson_channel(Layout::Hash),
            b"redisson_lock__channel:{lockkit:order:%7Block%7D%201}"
        );
    }

    #[test]
    fn without_a_prefix_the_key_is_the_name() {
        assert_eq!(&**keys("", "order:lock:1001").base(), b"order:lock:1001");
    }

    /// From the Redis Cluster specification, and from `CLUSTER KEYSLOT` of a real server.
    #[test]
    fn golden_slots() {
        assert_eq!(crc16(b"123456789"), 0x31C3);
        assert_eq!(keys("", "foo").slot(), 12182);
    }

    #[test]
    fn helpers_share_the_slot() {
        let keys = keys("lockkit:", "a}b{c");
        for helper in &keys.all()[1..] {
            let open = helper.iter().position(|b| *b == b'{').unwrap();
            let close = open + helper[open..].iter().position(|b| *b == b'}').unwrap();
            assert_eq!(crc16(&helper[open + 1..close]) % 16384, keys.slot());
        }
    }

    #[test]
    fn invalid_prefixes_are_rejected() {
        assert!(parse_prefix("a{b").is_err() && parse_prefix("a}").is_err());
        assert!(parse_prefix(&"x".repeat(129)).is_err());
        assert!(parse_prefix("").is_ok());
    }
}
