//! The names of a lock's keys and channels. **Frozen:** other lockkit versions use the same names.
//!
//! Claims are stored under the base key, `prefix + stored name`. A helper key consists of the
//! prefix, the byte 0xFF, its kind, and the base key in braces. A raw name may contain `}`, which
//! would end that hash tag early. The braces then hold a tag for the same slot, and the base key
//! follows them. Names are UTF-8, which has no 0xFF, so a helper key never collides with a base key.
//!
//! That tag is the name's own hash tag, or else the smallest decimal number with the same slot.
//! Helper keys expire with their claims or waiters, except for the record.
//!
//! | Kind | Content |
//! | --- | --- |
//! | `info` | The metadata of a sorted set |
//! | `writer` | The marker with which a waiting writer blocks new readers |
//! | `queue`, `places` | The fair queue, and the expiries of its entries |
//! | `record` | The copies of the claims, on a server that evicts keys |
//! | `wake` | The channel for release notifications |

use std::sync::Arc;

use lockkit_core::{Key, Prefix, Token};

use super::slot;

const HELPER_MARKER: u8 = 0xFF;

/// The keys and channels of one lock.
#[derive(Debug, Clone)]
pub(crate) struct Keys {
    prefix: Prefix,
    base: Arc<[u8]>,
    slot: u16,
    /// Whether `base` contains a closing brace, so that it cannot be a hash tag.
    has_brace: bool,
}

impl Keys {
    /// The keys of the lock whose name is stored as `name`.
    pub(crate) fn new(prefix: &Prefix, name: &str) -> Self {
        let base = prefix.as_bytes().iter().chain(name.as_bytes()).copied();
        Self::with_base(prefix, base.collect::<Arc<[u8]>>())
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
        let mut base = Self::watermark_prefix(prefix);
        base.extend_from_slice(name.encoded().as_bytes());
        Self::with_base(prefix, base)
    }

    /// The bytes that precede the encoded name in the key of a watermark.
    pub(crate) fn watermark_prefix(prefix: &Prefix) -> Vec<u8> {
        [prefix.as_bytes(), &[HELPER_MARKER], b"watermark:"].concat()
    }

    /// The key of the hash that lists the incarnations of a server. In a cluster, each `shard` has one in
    /// its first slot.
    pub(crate) fn servers(prefix: &Prefix, shard: Option<u16>) -> Vec<u8> {
        let tag = shard.map_or_default(|slot| format!("{{{}}}", slot::tag_in(slot)));
        [prefix.as_bytes(), &[HELPER_MARKER], b"servers", tag.as_bytes()].concat()
    }

    /// The keys of the sorted sets that list the records to check for expired claims: the one of the
    /// whole server, and the one of this lock's slot.
    pub(crate) fn record_indexes(&self) -> [Vec<u8>; 2] {
        let server = [self.prefix.as_bytes(), &[HELPER_MARKER], b"expiries"].concat();
        let slot = [&server[..], b"{", slot::tag_in(self.slot).as_bytes(), b"}"].concat();
        [server, slot]
    }

    /// The lock whose record has the key `stored`, if it is one.
    pub(crate) fn of_record(prefix: &Prefix, stored: &[u8]) -> Option<Self> {
        let start = [prefix.as_bytes(), &[HELPER_MARKER], b"record{"].concat();
        let rest = stored.strip_prefix(&start[..])?;
        let end = rest.iter().position(|byte| *byte == b'}')?;
        let base = if end + 1 == rest.len() { &rest[..end] } else { &rest[end + 1..] };
        Some(Self::with_base(prefix, base.to_vec()))
    }

    pub(crate) fn with_base(prefix: &Prefix, base: impl Into<Arc<[u8]>>) -> Self {
        let base = base.into();
        let slot = slot::of(&base);
        let has_brace = base.contains(&b'}');
        Self { prefix: prefix.clone(), base, slot, has_brace }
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
        if self.has_brace {
            key.extend_from_slice(&slot::tag_for(&self.base));
            key.push(b'}');
            key.extend_from_slice(&self.base);
        } else {
            key.extend_from_slice(&self.base);
            key.push(b'}');
        }
        key
    }

    /// All keys of the lock, in the order of the scripts' `KEYS`.
    pub(crate) fn all(&self) -> [Vec<u8>; 5] {
        let helpers = ["info", "writer", "queue", "places"].map(|kind| self.helper(kind));
        let [info, writer, queue, places] = helpers;
        [self.base.to_vec(), info, writer, queue, places]
    }

    /// The key of the lock's [record](super::records).
    pub(crate) fn record(&self) -> Vec<u8> {
        self.helper("record")
    }

    /// The channel for release notifications.
    pub(crate) fn channel(&self) -> Vec<u8> {
        self.helper("wake")
    }

    /// A channel without subscribers, for releases that should not wake any waiter.
    pub(crate) fn quiet_channel(&self) -> Vec<u8> {
        self.helper("quiet")
    }

    pub(crate) fn slot(&self) -> u16 {
        self.slot
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::parse_prefix;

    fn keys(text: &str, name: &str) -> Keys {
        Keys::new(&parse_prefix(text).unwrap(), &Key::new(name).unwrap().encoded())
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
    }

    /// FROZEN, like [`golden_names`].
    #[test]
    fn golden_record_names() {
        let keys = Keys::new(&parse_prefix("p:").unwrap(), "a{}b");
        assert_eq!(keys.record(), b"p:\xFFrecord{3140}p:a{}b");
        assert_eq!(keys.record_indexes(), [&b"p:\xFFexpiries"[..], b"p:\xFFexpiries{3140}"]);
    }

    #[test]
    fn without_a_prefix_the_key_is_the_name() {
        assert_eq!(&**keys("", "order:lock:1001").base(), b"order:lock:1001");
    }

    /// FROZEN, like [`golden_names`].
    #[test]
    fn golden_raw_names() {
        for (name, rest) in [
            ("a b", "{p:a b}"),
            ("a{b", "{p:a{b}"),
            ("order:{42}", "{42}p:order:{42}"),
            ("a{}b", "{3140}p:a{}b"),
        ] {
            let keys = Keys::new(&parse_prefix("p:").unwrap(), name);
            assert_eq!(keys.channel(), [b"p:\xFFwake", rest.as_bytes()].concat(), "{name}");
        }
    }

    /// Checks every name of up to six characters that matter to hash tags.
    #[test]
    fn helpers_share_the_slot_and_never_collide() {
        let prefix = parse_prefix("").unwrap();
        let mut seen = std::collections::HashSet::new();
        let mut names = vec![String::new()];
        for _ in 0..6 {
            let extend = |name: &String| ["{", "}", "a", "1"].map(|next| format!("{name}{next}"));
            names = names.iter().flat_map(extend).collect();
            for name in &names {
                let keys = Keys::new(&prefix, name);
                assert_eq!(Keys::of_record(&prefix, &keys.record()).unwrap().base, keys.base);
                assert_eq!(slot::of(&keys.record_indexes()[1]), keys.slot(), "{name}");
                for key in keys.all().into_iter().chain([keys.channel(), keys.record()]) {
                    assert_eq!(slot::of(&key), keys.slot(), "{name}");
                    assert!(seen.insert(key), "{name}");
                }
            }
        }
    }

    #[test]
    fn invalid_prefixes_are_rejected() {
        assert!(parse_prefix("a{b").is_err() && parse_prefix("a}").is_err());
        assert!(parse_prefix(&"x".repeat(129)).is_err());
        assert!(parse_prefix("").is_ok());
    }
}
