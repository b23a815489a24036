//! Value parsers that several commands share.

use std::num::NonZeroU32;
use std::time::Duration;

pub(super) fn positive_integer(text: &str) -> Result<NonZeroU32, String> {
    text.parse().map_err(|_| "expected a positive integer".to_owned())
}

pub(super) fn duration(text: &str) -> Result<Duration, String> {
    humantime::parse_duration(text)
        .map_err(|_| "expected a number with a unit, such as 500ms, 30s or 5m".to_owned())
}

pub(super) fn nonzero_duration(text: &str) -> Result<Duration, String> {
    duration(text).and_then(|duration| {
        if duration.is_zero() { Err("must be greater than zero".to_owned()) } else { Ok(duration) }
    })
}
