//! Formats times and durations.

use std::time::{Duration, SystemTime};

use humantime::{format_duration, format_rfc3339_millis, format_rfc3339_seconds};

/// The last millisecond of the year 9999, after which RFC 3339 has no representation.
const LATEST: Duration = Duration::from_millis(253_402_300_799_999);

/// Formats `time` as RFC 3339 in UTC. A store can contain any time, so it is clamped to the range
/// that can be formatted.
pub(crate) fn timestamp(time: SystemTime) -> String {
    let time = time.clamp(SystemTime::UNIX_EPOCH, SystemTime::UNIX_EPOCH + LATEST);
    format_rfc3339_millis(time).to_string()
}

/// Formats an occurrence of a schedule, which is a whole second.
pub(crate) fn occurrence(time: SystemTime) -> String {
    format_rfc3339_seconds(time).to_string()
}

/// Formats `time` to the minute, as in `2027-01-03 03:00Z`.
pub(crate) fn minute(time: SystemTime) -> String {
    format!("{:.16}Z", timestamp(time).replace('T', " "))
}

/// Formats `duration` in the largest unit of which it has at least two.
pub(crate) fn approximate(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let units = [(86_400, 'd'), (3600, 'h'), (60, 'm')];
    let (size, unit) = units.into_iter().find(|(size, _)| seconds >= 2 * size).unwrap_or((1, 's'));
    format!("{}{unit}", seconds / size)
}

/// Formats a measured duration with a suitable unit and about three digits.
pub(crate) fn latency(duration: Duration) -> String {
    format_micros(duration.as_secs_f64() * 1e6)
}

/// Like [`latency`], for a number of microseconds.
pub(crate) fn format_micros(micros: f64) -> String {
    match micros {
        ..1e3 => format!("{micros:.0} µs"),
        ..1e4 => format!("{:.1} ms", micros / 1e3),
        ..1e6 => format!("{:.0} ms", micros / 1e3),
        _ => format!("{:.1} s", micros / 1e6),
    }
}

/// Formats `time`, followed by its distance from the current time.
pub(crate) fn with_age(time: SystemTime) -> String {
    let (distance, direction) = match time.elapsed() {
        Ok(age) => (age, "ago"),
        Err(error) => (error.duration(), "in the future"),
    };
    let distance = format_duration(Duration::from_secs(distance.as_secs()));
    format!("{}, {distance} {direction}", timestamp(time))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_time_can_be_formatted() {
        let text = with_age(SystemTime::now() - Duration::from_hours(1));
        assert!(text.contains("Z, 1h ") && text.ends_with(" ago"), "{text}");
        let text = with_age(SystemTime::UNIX_EPOCH + LATEST * 2);
        assert!(text.starts_with("9999-12-31T23:59:59.999Z, "), "{text}");
        assert!(text.ends_with(" in the future"), "{text}");
    }
}
