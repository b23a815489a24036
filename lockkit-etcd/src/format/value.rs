//! The values of claims and watermarks.
//!
//! **Frozen.** A claim is `token:millis:label`, where `token` is the claim token and `millis` is the
//! creation time of the claim. A watermark is a zero-padded decimal number.

use std::time::{SystemTime, UNIX_EPOCH};

use lockkit_core::{Claim, Token};

pub(crate) fn encode(claim: &Claim, now: SystemTime) -> Vec<u8> {
    encode_at(claim, now.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis())
}

/// The value with which `claim` resumes the claim `previous`, whose creation time it keeps.
pub(crate) fn resumed(claim: &Claim, previous: &[u8]) -> Vec<u8> {
    match decode(previous) {
        Some(value) if value.token == claim.token => previous.to_vec(),
        value => encode_at(claim, value.and_then(|value| value.claimed_at).unwrap_or(0).into()),
    }
}

fn encode_at(claim: &Claim, millis: u128) -> Vec<u8> {
    let label = claim.label.as_deref().unwrap_or_default();
    format!("{}:{millis}:{label}", claim.token).into_bytes()
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ClaimValue<'a> {
    pub(crate) token: Token,
    /// Milliseconds since the Unix epoch, on the clock of the client that made the claim.
    pub(crate) claimed_at: Option<u64>,
    pub(crate) label: Option<&'a str>,
}

/// Returns `None` if lockkit did not write the value.
pub(crate) fn decode(value: &[u8]) -> Option<ClaimValue<'_>> {
    let value = std::str::from_utf8(value).ok()?;
    let mut parts = value.splitn(3, ':');
    let token = parts.next()?;
    let millis = parts.next()?;
    let label = parts.next()?;
    let token = (token.len() == 32).then(|| token.parse().ok()).flatten()?;
    let valid = !millis.is_empty() && millis.bytes().all(|byte| byte.is_ascii_digit());
    let claimed_at = millis.parse().ok();
    let label = Some(label).filter(|label| !label.is_empty());
    valid.then_some(ClaimValue { token, claimed_at, label })
}

pub(crate) fn has_token(value: &[u8], token: Token) -> bool {
    decode(value).is_some_and(|decoded| decoded.token == token)
}

/// The length of `i64::MAX`. etcd compares values as bytes, so all watermarks have this length.
const WATERMARK_DIGITS: usize = 19;

pub(crate) fn encode_watermark(value: u64) -> Vec<u8> {
    format!("{value:0WATERMARK_DIGITS$}").into_bytes()
}

/// Returns `None` if lockkit did not write the value.
pub(crate) fn decode_watermark(value: &[u8]) -> Option<u64> {
    let number = std::str::from_utf8(value).ok()?.parse().ok()?;
    (encode_watermark(number) == value && i64::try_from(number).is_ok()).then_some(number)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use lockkit_core::{Key, Mode};
    use proptest::prelude::*;

    const TOKEN: &str = "0123456789abcdef0123456789abcdef";

    fn claim(label: &str) -> Claim {
        let key = Key::new("a").unwrap();
        let mut claim = Claim::new(key, Mode::Exclusive, Duration::from_secs(30));
        claim.token = TOKEN.parse().unwrap();
        claim.label = Some(label.into());
        claim
    }

    /// Frozen: other versions of lockkit read this format.
    #[test]
    fn golden_value() {
        let now = UNIX_EPOCH + Duration::from_millis(1_700_000_000_123);
        let value = String::from_utf8(encode(&claim("job:7"), now)).unwrap();
        assert_eq!(value, format!("{TOKEN}:1700000000123:job:7"));
    }

    #[test]
    fn foreign_values_are_not_decoded() {
        let wrong = [format!("{TOKEN}::a"), format!("{TOKEN}:1z:b"), format!("{TOKEN}:1")];
        let wrong = wrong.iter().map(String::as_str);
        for value in wrong.chain(["", "x:1:a", "01234567-89ab-cdef-0123-456789abcdef:1:a"]) {
            assert_eq!(decode(value.as_bytes()), None, "{value}");
        }
    }

    #[test]
    fn value_matches_only_its_own_token() {
        let value = encode(&claim(""), SystemTime::now());
        assert!(has_token(&value, TOKEN.parse().unwrap()));
        assert!(!has_token(&value, Token::new()));
    }

    proptest! {
        #[test]
        fn encoding_round_trips(text in any::<String>()) {
            let claim = claim(&text);
            let claimed_at = 1_700_000_000_123;
            let value = encode(&claim, UNIX_EPOCH + Duration::from_millis(claimed_at));
            let label = Some(text.as_str()).filter(|label| !label.is_empty());
            let expected = ClaimValue { token: claim.token, claimed_at: Some(claimed_at), label };
            prop_assert_eq!(decode(&value), Some(expected));
        }

        #[test]
        fn decoding_never_panics(value in any::<Vec<u8>>()) {
            let _ = decode(&value);
        }
    }
}
