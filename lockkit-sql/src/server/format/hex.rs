//! Hex encoding of labels and keys, which makes them independent of character sets.

use super::dialect::Dialect;

/// The stored form of an empty label, which no other label has because of its odd length.
const EMPTY_LABEL: &str = "0";

/// Encodes a label. `None` is stored as an empty string.
pub(crate) fn encode_label(label: Option<&str>) -> String {
    match label {
        None => String::new(),
        Some("") => EMPTY_LABEL.to_owned(),
        Some(label) => hex::encode(label),
    }
}

/// Decodes a label or key. Returns `None` for empty or invalid input: rows may be edited manually.
pub(crate) fn decode_hex(label: &str) -> Option<String> {
    match label {
        "" => None,
        EMPTY_LABEL => Some(String::new()),
        _ => String::from_utf8(hex::decode(label).ok()?).ok(),
    }
}

/// Formats `bytes` as a binary string in SQL.
pub(crate) fn literal(dialect: Dialect, bytes: &[u8]) -> String {
    let digits = hex::encode(bytes);
    match dialect {
        Dialect::Postgres => format!("decode('{digits}', 'hex')"),
        Dialect::MySql => format!("X'{digits}'"),
    }
}

/// Formats `values` as a comma-separated list of MySQL's binary literals.
pub(crate) fn mysql_list(values: impl Iterator<Item = impl AsRef<str>>) -> String {
    let literals: Vec<_> =
        values.map(|value| format!("x'{}'", hex::encode(value.as_ref()))).collect();
    literals.join(",")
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
        assert_eq!([Some(""), Some("Zé")].map(encode_label), ["0", "5ac3a9"]);
    }
}
