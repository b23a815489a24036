//! The string value of an exclusive claim without an owner. **Frozen:** other lockkit versions
//! parse it.
//!
//! The format is `token:kind:number:label`, where `token` is the claim token and `kind` determines
//! the meaning of `number`:
//!
//! - `t`: the TTL in milliseconds. The client writes this kind, because it learns the server's time
//!   only after the `SET`. A waiter prepends a zero to the number to request a notification: a
//!   release publishes only if the value has changed.
//! - `f`: the fencing token, which is the server's time in microseconds. Written by scripts.
//! - `s`: the grant time in milliseconds. Written by the first renewal if fencing is disabled.

use std::time::Duration;

use lockkit_core::{Claim, Holder, Mode, Token};

/// The value that the client stores with `SET`.
pub(crate) fn initial(claim: &Claim) -> Vec<u8> {
    let label = claim.label.as_deref().unwrap_or_default();
    let mut ttl = itoa::Buffer::new();
    let ttl = ttl.format(millis(claim.ttl)).as_bytes();
    let token = claim.token.digits();
    let mut value = Vec::with_capacity(token.len() + ":t::".len() + ttl.len() + label.len());
    value.extend_from_slice(&token);
    value.extend_from_slice(b":t:");
    value.extend_from_slice(ttl);
    value.push(b':');
    value.extend_from_slice(label.as_bytes());
    value
}

/// Describes the holder. A value written by another library has no claim token or label.
pub(crate) fn holder(value: &[u8]) -> Holder {
    let mut holder = Holder::new(Mode::Exclusive);
    let Some((token, label)) = parse(value) else { return holder };
    holder.token = Some(token);
    holder.label = label.filter(|label| !label.is_empty()).map(str::to_owned);
    holder
}

/// The claim's token, if lockkit wrote `value`.
pub(crate) fn token(value: &[u8]) -> Option<Token> {
    parse(value).map(|(token, _)| token)
}

/// Returns the claim token and the label.
fn parse(value: &[u8]) -> Option<(Token, Option<&str>)> {
    let token = std::str::from_utf8(value.get(..32)?).ok()?.parse().ok()?;
    let rest = value.get(32..)?.strip_prefix(b":")?;
    let mut parts = rest.splitn(3, |byte| *byte == b':');
    let kind = parts.next()?;
    let number = parts.next()?;
    let label = parts.next()?;
    let is_lockkit_value = matches!(kind, b"t" | b"f" | b"s")
        && !number.is_empty()
        && number.iter().all(u8::is_ascii_digit);
    is_lockkit_value.then(|| (token, std::str::from_utf8(label).ok()))
}

/// Converts to whole milliseconds, at least one. Redis rejects a TTL of zero, and a `WAIT` with a
/// timeout of zero blocks indefinitely.
pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX).max(1)
}

/// How long an entry in the fair queue lives unless it is refreshed. Must match `acquire.lua`.
pub(crate) fn queue_entry_ttl(ttl: Duration) -> Duration {
    ttl.clamp(Duration::from_millis(600), Duration::from_secs(2))
}

#[cfg(test)]
mod tests {
    use super::*;
    use lockkit_core::Key;
    use proptest::prelude::*;

    fn claim(label: Option<&str>) -> Claim {
        let key = Key::new("a").unwrap();
        let mut claim = Claim::new(key, Mode::Exclusive, Duration::from_secs(30));
        claim.label = label.map(Into::into);
        claim
    }

    /// FROZEN: other lockkit versions parse this value.
    #[test]
    fn golden_value() {
        let claim = claim(Some("job:7"));
        let value = String::from_utf8(initial(&claim)).unwrap();
        assert_eq!(value, format!("{}:t:30000:job:7", claim.token));
    }

    #[test]
    fn foreign_values_have_no_token_or_label() {
        let token = Token::new();
        for value in
            ["", "x", &token.to_string(), &format!("{token}:q:1:"), &format!("{token}:t::")]
        {
            assert_eq!(holder(value.as_bytes()), Holder::new(Mode::Exclusive), "{value}");
        }
    }

    proptest! {
        #[test]
        fn token_and_label_round_trip(label in any::<String>()) {
            let claim = claim(Some(&label));
            let parsed = holder(&initial(&claim));
            prop_assert_eq!(parsed.token, Some(claim.token));
            prop_assert_eq!(parsed.label.unwrap_or_default(), label);
        }

        #[test]
        fn parsing_never_panics(value in any::<Vec<u8>>()) {
            let _ = holder(&value);
        }
    }
}
