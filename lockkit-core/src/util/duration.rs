//! Durations in messages.

use std::time::Duration;

/// Rounds a measured duration for a message, which formats it with `{:?}`: `995ms`, `29.9s`.
pub fn rounded(duration: Duration) -> Duration {
    let unit_micros = match duration.as_millis() {
        0 => 1,
        1..1000 => 1000,
        _ => 100_000,
    };
    let micros = (duration.as_micros() + unit_micros / 2) / unit_micros * unit_micros;
    Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_show_few_digits() {
        let shown = |nanos| format!("{:?}", rounded(Duration::from_nanos(nanos)));
        let texts = [12_345, 995_225_259, 2_000_000_000, 29_949_000_001].map(shown);
        assert_eq!(texts, ["12µs", "995ms", "2s", "29.9s"]);
    }
}
