//! The key encoding for stores in which some characters are reserved (Redis, etcd, ZooKeeper).
//!
//! **This format must not change.** Two versions of lockkit that encoded a key differently could
//! both hold its lock. Golden tests pin the output.
//!
//! The characters `A-Z a-z 0-9 : _ . -` are unchanged, and every other byte becomes uppercase
//! `%XX`. A name that consists only of dots is fully escaped, because `.` and `..` are special in
//! paths. The percent sign is always escaped, so the encoding is injective.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b':').remove(b'_').remove(b'.').remove(b'-');

/// Encodes a name. See the [module](self) for the rules.
pub fn encode(name: &str) -> Cow<'_, str> {
    if name.bytes().all(|b| b == b'.') {
        return "%2E".repeat(name.len()).into();
    }
    // Most names need no escaping and are borrowed.
    Cow::from(utf8_percent_encode(name, ESCAPED))
}

/// Decodes a stored name. Returns `None` if [`encode`] could not have produced it.
pub fn decode(stored: &str) -> Option<String> {
    let name = percent_decode_str(stored).decode_utf8().ok()?.into_owned();
    (encode(&name) == stored).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn golden() {
        let table = [
            ("order:lock:1001", "order:lock:1001"),
            ("A-Z_a.z", "A-Z_a.z"),
            ("a b ", "a%20b%20"),
            ("a/b", "a%2Fb"),
            ("{tag}", "%7Btag%7D"),
            ("100%", "100%25"),
            ("%2F", "%252F"),
            (".", "%2E"),
            ("..", "%2E%2E"),
            ("...", "%2E%2E%2E"),
            (".a.", ".a."),
            ("é", "%C3%A9"),
            ("🔒", "%F0%9F%94%92"),
            ("\u{0}\n\u{7f}", "%00%0A%7F"),
            ("~!*'()", "%7E%21%2A%27%28%29"),
        ];
        for (name, stored) in table {
            assert_eq!(encode(name), stored);
            assert_eq!(decode(stored).as_deref(), Some(name));
        }
    }

    #[test]
    fn foreign_names_are_not_decoded() {
        for stored in ["a/b", "a%2fb", "%41", "%", "%ZZ", "%FF", "..", "a b"] {
            assert_eq!(decode(stored), None, "{stored}");
        }
    }

    proptest! {
        #[test]
        fn names_round_trip(name in any::<String>()) {
            let decoded = decode(&encode(&name));
            prop_assert_eq!(decoded.as_deref(), Some(name.as_str()));
        }

        #[test]
        fn output_contains_only_safe_bytes(name in any::<String>()) {
            let stored = encode(&name);
            prop_assert!(stored.bytes().all(|b| b.is_ascii_alphanumeric() || b":_.-%".contains(&b)));
            prop_assert_eq!(stored.is_empty(), name.is_empty());
            prop_assert!(stored.is_empty() || !stored.bytes().all(|b| b == b'.'));
        }
    }
}
