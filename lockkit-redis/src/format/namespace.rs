//! Maps the names of locks and watermarks to Redis keys, and back.

use lockkit_core::{Core, Key, Names, Prefix};

use super::keys::Keys;

/// A client's prefix and the stored form of its lock names.
#[derive(Debug, Clone)]
pub(crate) struct Namespace {
    pub(crate) prefix: Prefix,
    /// `None` if the user has not chosen.
    names: Option<Names>,
}

impl Namespace {
    pub(crate) fn new(prefix: Prefix, names: Option<Names>) -> Self {
        Self { prefix, names }
    }

    fn names(&self) -> Names {
        self.names.unwrap_or_default()
    }

    pub(crate) fn is_raw(&self) -> bool {
        self.names() == Names::Raw
    }

    /// Whether the settings suggest that locks are shared with another library.
    pub(crate) fn suggests_sharing(&self) -> bool {
        self.names().suggests_sharing(self.prefix.as_str())
    }

    pub(crate) fn keys(&self, key: &Key) -> Keys {
        Keys::new(&self.prefix, &self.names().encode(key.as_str()))
    }

    /// Warns if `key` is probably meant to be shared with another library, but is encoded.
    pub(crate) fn warn_if_encoded(&self, core: &Core, key: &Key) {
        core.warn_if_encoded(key, self.prefix.as_str(), self.names);
    }

    /// A `SCAN` pattern that matches the base key of every name that starts with `name_prefix`.
    pub(crate) fn pattern(&self, name_prefix: &str) -> Vec<u8> {
        prefix_pattern(self.prefix.as_bytes(), self.names(), name_prefix)
    }

    /// Like [`pattern`](Self::pattern), but also matches the records of those names, and some other keys.
    pub(crate) fn pattern_with_records(&self, name_prefix: &str) -> Vec<u8> {
        let mut pattern = self.pattern("");
        if !name_prefix.is_empty() {
            pattern.extend(prefix_pattern(b"", self.names(), name_prefix));
        }
        pattern
    }

    /// Like [`pattern`](Self::pattern), for watermarks, whose names are always encoded.
    pub(crate) fn watermark_pattern(&self, name_prefix: &str) -> Vec<u8> {
        prefix_pattern(&Keys::watermark_prefix(&self.prefix), Names::Encoded, name_prefix)
    }

    /// The name whose base key is `stored`. Returns `None` for helper keys, watermarks and keys that
    /// no name maps to.
    pub(crate) fn name_of(&self, stored: &[u8]) -> Option<Key> {
        decode_name(self.prefix.as_bytes(), self.names(), stored)
    }

    /// The name of the watermark whose key is `stored`, if it is one.
    pub(crate) fn watermark_name_of(&self, stored: &[u8]) -> Option<Key> {
        decode_name(&Keys::watermark_prefix(&self.prefix), Names::Encoded, stored)
    }
}

fn prefix_pattern(key_prefix: &[u8], names: Names, name_prefix: &str) -> Vec<u8> {
    let mut pattern = Vec::new();
    for byte in key_prefix.iter().copied().chain(names.stored_prefix(name_prefix).bytes()) {
        if b"*?[]^-\\".contains(&byte) {
            pattern.push(b'\\');
        }
        pattern.push(byte);
    }
    pattern.push(b'*');
    pattern
}

fn decode_name(key_prefix: &[u8], names: Names, stored: &[u8]) -> Option<Key> {
    let stored = str::from_utf8(stored.strip_prefix(key_prefix)?).ok()?;
    Key::new(names.decode(stored)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn namespace(prefix: &str, names: Names) -> Namespace {
        Namespace::new(Prefix::new(prefix).unwrap(), Some(names))
    }

    #[test]
    fn helper_keys_and_unrelated_keys_have_no_name() {
        let encoded = namespace("p*:", Names::Encoded);
        let raw = namespace("p*:", Names::Raw);
        assert_eq!(encoded.name_of(b"p*:a%20b").unwrap().as_str(), "a b");
        assert_eq!(raw.name_of(b"p*:a%20b").unwrap().as_str(), "a%20b");
        assert_eq!(encoded.name_of(b"p*:a b"), None);
        for other in [&b"p*:\xffinfo{p*:a}"[..], b"p*:\xffwatermark:a", b"q:a", b"p*:"] {
            assert_eq!((encoded.name_of(other), raw.name_of(other)), (None, None), "{other:?}");
        }
    }

    #[test]
    fn watermark_names_are_encoded_even_if_lock_names_are_raw() {
        let raw = namespace("p*:", Names::Raw);
        assert_eq!(raw.watermark_pattern("job@"), b"p\\*:\xffwatermark:job%40*");
        assert_eq!(raw.watermark_name_of(b"p*:\xffwatermark:job%40a").unwrap().as_str(), "job@a");
        assert_eq!(raw.watermark_name_of(b"p*:job%40a"), None);
    }

    #[test]
    fn wildcards_are_escaped() {
        let encoded = namespace("p*[1]:", Names::Encoded);
        assert_eq!(encoded.pattern("a b"), b"p\\*\\[1\\]:a%20b*");
        assert_eq!(encoded.pattern("."), b"p\\*\\[1\\]:*");
        assert_eq!(namespace("", Names::Raw).pattern("a\\?"), b"a\\\\\\?*");
    }
}
