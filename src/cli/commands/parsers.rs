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

/// Also accepts a decimal number of seconds, as flock does.
pub(super) fn seconds_or_duration(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    seconds.or_else(|| duration(text).ok()).ok_or_else(|| {
        "expected seconds, or a number with a unit, such as 500ms, 30s or 5m".to_owned()
    })
}

pub(super) fn nonzero_duration(text: &str) -> Result<Duration, String> {
    duration(text).and_then(|duration| {
        if duration.is_zero() { Err("must be greater than zero".to_owned()) } else { Ok(duration) }
    })
}
