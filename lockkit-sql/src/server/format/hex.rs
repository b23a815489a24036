//! Hex encoding of labels and keys, which makes them independent of character sets.

use super::dialect::Dialect;
pub(crate) use crate::common::hex::push_hex;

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
    String::from_utf8(decode_bytes(label)?).ok()
}

/// Decodes pairs of hexadecimal digits. Returns `None` for any other pair.
pub(crate) fn decode_bytes(hex: &str) -> Option<Vec<u8>> {
    let bytes = hex.as_bytes().chunks_exact(2).map(|pair| {
        std::str::from_utf8(pair).ok().and_then(|pair| u8::from_str_radix(pair, 16).ok())
    });
    bytes.collect()
}

/// Formats `bytes` as a binary string in SQL.
pub(crate) fn literal(dialect: Dialect, bytes: &[u8]) -> String {
    let mut hex = String::new();
    push_hex(&mut hex, bytes);
    match dialect {
        Dialect::Postgres => format!("decode('{hex}', 'hex')"),
        Dialect::MySql => format!("X'{hex}'"),
    }
}

/// Formats `values` as a comma-separated list of MySQL's binary literals.
pub(crate) fn mysql_list(values: impl Iterator<Item = impl AsRef<str>>) -> String {
    let mut text = String::new();
    for value in values {
        text.push_str(if text.is_empty() { "x'" } else { ",x'" });
        push_hex(&mut text, value.as_ref().as_bytes());
        text.push('\'');
    }
    text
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
