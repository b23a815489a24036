//! Hex encoding of labels and keys, which makes them independent of character sets.

use std::fmt::Write as _;

/// Encodes a label. `None` is stored as an empty string, and an empty label as `0`.
pub(crate) fn encode_label(label: Option<&str>) -> String {
    let mut text = String::new();
    match label {
        None => {}
        Some("") => text.push('0'),
        Some(label) => push_hex(&mut text, label.as_bytes()),
    }
    text
}

/// Decodes a label or key. Returns `None` for empty or invalid input: rows may be edited manually.
pub(crate) fn decode_hex(label: &str) -> Option<String> {
    if label.is_empty() {
        return None;
    }
    let bytes = label.as_bytes().chunks_exact(2).map(|pair| {
        std::str::from_utf8(pair).ok().and_then(|pair| u8::from_str_radix(pair, 16).ok())
    });
    String::from_utf8(bytes.collect::<Option<Vec<u8>>>()?).ok()
}

/// Appends the bytes as lower-case hexadecimal digits.
pub(crate) fn push_hex(text: &mut String, bytes: &[u8]) {
    for byte in bytes {
        let _ = write!(text, "{byte:02x}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_round_trip() {
        for label in [None, Some(""), Some("a"), Some("é;' \\ \0")] {
            assert_eq!(decode_hex(&encode_label(label)).as_deref(), label);
        }
        assert_eq!(decode_hex("zz"), None);
    }
}
