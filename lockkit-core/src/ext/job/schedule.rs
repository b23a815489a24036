//! A cron expression in a time zone.

use std::time::Duration;

use croner::Cron;
use jiff::civil::DateTime;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{Timestamp, ZonedDateTime};

use super::cron::{check_steps, parse};
use crate::types::{Error, Result};
use crate::util::{fnv1a, redact};

/// In bytes. Error messages quote the expression and the zone.
const MAX_LENGTH: usize = 512;

/// The times at which a job is due, for [`on_schedule`](crate::LockExt::on_schedule).
///
/// Daylight saving time follows Vixie cron. A job without `*` in its minute and hour runs once in a
/// repeated hour, and right after a skipped one. Other jobs follow the clock.
#[derive(Debug, Clone)]
pub struct Schedule {
    cron: Cron,
    zone: TimeZone,
    /// Whether the minute and the hour have no `*`.
    is_fixed: bool,
    /// The normalized expression and zone.
    pub(super) text: String,
    pub(super) max_delay: Option<Duration>,
}

impl Schedule {
    /// Parses a Vixie cron `expression`, such as `0 2 * * MON-FRI` or `@daily`, in an IANA time
    /// `zone`, such as `Europe/Berlin` or `UTC`. A zone that the host lacks is read from a built-in copy.
    ///
    /// # Errors
    /// [`Error::Configuration`] if either is invalid, or if the schedule never fires. A step may not
    /// exceed the range of its field: for "every 90 minutes", use [`once_per`](crate::LockExt::once_per).
    pub fn new(expression: &str, zone: &str) -> Result<Self> {
        if expression.len().max(zone.len()) > MAX_LENGTH {
            return Err(Error::configuration(format!(
                "a schedule and its time zone may each have at most {MAX_LENGTH} bytes"
            )));
        }
        check_steps(expression).map_err(|cause| invalid(expression, &cause))?;
        Self::with_any_steps(expression, zone.trim())
    }

    fn with_any_steps(expression: &str, zone: &str) -> Result<Self> {
        let fields: Vec<String> = expression.split_whitespace().map(str::to_uppercase).collect();
        let cron = parse(&fields).map_err(|cause| invalid(expression, &cause))?;
        let text = format!("{} {}", fields.join(" "), zone.to_uppercase());
        let schedule = Self {
            cron,
            zone: find_zone(zone)?,
            is_fixed: is_fixed(&fields),
            text,
            max_delay: None,
        };
        // Any recent time will do, because an expression has no year.
        schedule
            .next_after(1_700_000_000_000)
            .map_err(|_| invalid(expression, "it never fires"))?;
        Ok(schedule)
    }

    /// Skips an occurrence that is older than `max_delay`. By default, the latest occurrence is made
    /// up however old it is.
    #[must_use]
    pub fn max_delay(mut self, max_delay: Duration) -> Self {
        self.max_delay = Some(max_delay);
        self
    }

    /// Parses the `text` of a stored schedule, which can have a step that [`new`](Self::new) refuses.
    pub(super) fn from_text(text: &str) -> Option<Self> {
        let (expression, zone) = text.rsplit_once(' ')?;
        Self::with_any_steps(expression, zone).ok()
    }

    /// Like `text`, with the usual spelling of the zone.
    pub(super) fn describe(&self) -> String {
        match (self.text.rsplit_once(' '), self.zone.iana_name()) {
            (Some((expression, _)), Some(zone)) => format!("{expression} {zone}"),
            _ => self.text.clone(),
        }
    }

    /// **Frozen**, because it is part of a stored name.
    pub(super) fn hash(&self) -> u64 {
        fnv1a(&self.text)
    }

    /// The latest occurrence at or before `time`. Both are Unix milliseconds.
    pub(super) fn latest(&self, time: u64) -> Result<u64> {
        self.search(time, false)
    }

    pub(super) fn next_after(&self, time: u64) -> Result<u64> {
        self.search(time, true)
    }

    fn search(&self, time: u64, forward: bool) -> Result<u64> {
        let find = || {
            let start = Timestamp::from_second(i64::try_from(time / 1000).ok()?).ok()?;
            let step = |start: Timestamp, zone: TimeZone| {
                let start = ZonedDateTime::new(start, zone);
                match forward {
                    true => self.cron.find_next_occurrence(&start, false).ok(),
                    false => self.cron.find_previous_occurrence(&start, true).ok(),
                }
            };
            let found = if self.is_fixed {
                // Search the local calendar, because croner drops a skipped time if the day changes too.
                let reached = TimeZone::UTC.to_timestamp(self.reached(start)?).ok()?;
                self.first_reaches(step(reached, TimeZone::UTC)?.datetime())?
            } else {
                step(start, self.zone.clone())?.timestamp()
            };
            u64::try_from(found.as_millisecond()).ok()
        };
        find().ok_or_else(|| {
            Error::configuration(format!(
                "the schedule `{}` has no occurrence near the current time; check this machine's clock",
                self.text
            ))
        })
    }

    /// The latest time that the local clock has shown until `time`.
    fn reached(&self, time: Timestamp) -> Option<DateTime> {
        let second = Duration::from_secs(1);
        let change = self.zone.preceding(time.checked_add(second).ok()?).next();
        let before_change = change.and_then(|change| change.timestamp().checked_sub(second).ok());
        [Some(time), before_change].into_iter().flatten().map(|t| self.zone.to_datetime(t)).max()
    }

    /// When the local clock first shows or skips `time`.
    fn first_reaches(&self, time: DateTime) -> Option<Timestamp> {
        let earlier = self.zone.to_ambiguous_timestamp(time).earlier().ok()?;
        if self.zone.to_datetime(earlier) == time {
            return Some(earlier);
        }
        Some(self.zone.following(earlier).next()?.timestamp())
    }
}

fn invalid(expression: &str, cause: &str) -> Error {
    let masked = redact(expression);
    // The cause can quote any part of the expression.
    let cause = if masked == expression { cause } else { "expected a cron expression" };

    let expression = masked.escape_debug();
    let cause = cause.replace(char::is_control, "?");
    Error::configuration(format!("invalid schedule `{expression}`: {cause}"))
}

fn is_fixed(fields: &[String]) -> bool {
    // `@hourly` stands for `0 * * * *`.
    !fields.iter().take(2).any(|field| field.contains('*') || field == "@HOURLY")
}

fn find_zone(name: &str) -> Result<TimeZone> {
    let zone = jiff::tz::db().get(name).or_else(|_| TimeZoneDatabase::bundled().get(name));
    // `localtime` is the host's zone, which differs between hosts.
    zone.ok()
        .filter(|zone| !zone.is_unknown() && !name.eq_ignore_ascii_case("localtime"))
        .ok_or_else(|| {
            Error::configuration(format!(
                "unknown time zone `{}`; use an IANA name, such as `Europe/Berlin` or `UTC`",
                redact(name).escape_debug()
            ))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000;

    fn millis(time: &str) -> u64 {
        time.parse::<Timestamp>().unwrap().as_millisecond() as u64
    }

    /// Follows the local clock minute by minute, as a cron daemon does.
    fn tick(
        zone: &TimeZone,
        is_fixed: bool,
        matches: fn(u64, u64) -> bool,
        from: u64,
        to: u64,
    ) -> Vec<u64> {
        let local = |time: u64| {
            let offset = zone.to_offset(Timestamp::from_millisecond(time as i64).unwrap());
            (time / MINUTE).wrapping_add_signed(i64::from(offset.seconds() / 60))
        };
        let fires = |minute: u64| matches(minute / 60 % 24, minute % 60);
        let mut reached = local(from);
        let due = |time: &u64| {
            let now = local(*time);
            let previous = reached;
            reached = reached.max(now);
            if is_fixed { (previous + 1..=now).any(fires) } else { fires(now) }
        };
        (from + MINUTE..to).step_by(MINUTE as usize).filter(due).collect()
    }

    #[test]
    fn clock_changes_follow_vixie_cron() {
        type Matches = fn(u64, u64) -> bool;
        let expressions: [(&str, Matches); 8] = [
            ("30 2 * * *", |h, m| h == 2 && m == 30),
            ("0 0 * * *", |h, m| h == 0 && m == 0),
            ("30 23 * * *", |h, m| h == 23 && m == 30),
            ("15,45 1-3 * * *", |h, m| (1..=3).contains(&h) && m % 30 == 15),
            ("0 0-23/2 * * *", |h, m| h % 2 == 0 && m == 0),
            ("10 * * * *", |_, m| m == 10),
            ("*/20 2 * * *", |h, m| h == 2 && m % 20 == 0),
            ("5 */2 * * *", |h, m| h % 2 == 0 && m == 5),
        ];
        let changes = [
            ("Europe/Berlin", ["2024-03-31", "2024-10-27"]),
            ("America/New_York", ["2024-03-10", "2024-11-03"]),
            ("America/Santiago", ["2024-04-07", "2024-09-08"]),
            ("Australia/Lord_Howe", ["2024-04-06", "2024-10-05"]),
        ];
        for (expression, matches) in expressions {
            let is_fixed = !expression.split(' ').take(2).any(|field| field.contains('*'));
            for (zone, day) in changes.iter().flat_map(|(zone, days)| days.map(|day| (zone, day))) {
                let schedule = Schedule::new(expression, zone).unwrap();
                let day = millis(&format!("{day}T00:00Z"));
                let expected = tick(
                    &schedule.zone,
                    is_fixed,
                    matches,
                    day - 2880 * MINUTE,
                    day + 4320 * MINUTE,
                );
                for pair in expected.windows(2) {
                    for time in
                        (pair[0]..pair[1]).step_by(10 * MINUTE as usize).chain([pair[1] - 1])
                    {
                        let found =
                            [schedule.latest(time).unwrap(), schedule.next_after(time).unwrap()];
                        assert_eq!(found, pair, "{expression} in {zone} at {time}");
                    }
                }
            }
        }
    }

    #[test]
    fn a_skipped_time_belongs_to_its_own_day() {
        // Nuuk changes from Saturday 23:00 to Sunday 00:00.
        let change = millis("2025-03-30T01:00Z");
        for expression in ["30 23 * * 6", "30 23 29 * *", "0 23 * * 1-6"] {
            let schedule = Schedule::new(expression, "America/Nuuk").unwrap();
            assert_eq!(schedule.next_after(change - 1).unwrap(), change, "{expression}");
            assert_eq!(schedule.latest(change + 10 * MINUTE).unwrap(), change, "{expression}");
        }
    }

    #[test]
    fn days_follow_vixie_cron() {
        let saturday = millis("2027-01-02T12:00Z");
        for (expression, day) in
            [("0 0 15 * mon", 4), ("0 0 */2 * 1", 11), ("0 0 * * 7", 3), ("@weekly", 3)]
        {
            let next = Schedule::new(expression, "UTC").unwrap().next_after(saturday).unwrap();
            assert_eq!(next, millis(&format!("2027-01-{day:02}T00:00Z")), "{expression}");
        }
    }

    #[test]
    fn errors_name_the_cause() {
        for (expression, zone, cause) in [
            ("0 2 * *", "UTC", "found 4"),
            ("0 0 2 * * *", "UTC", "found 6; remove any seconds"),
            ("CRON_TZ=UTC 0 2 * * *", "UTC", "`--tz`"),
            ("TZ=UTC @daily", "UTC", "`--tz`"),
            ("0 24 * * *", "UTC", "`24` is not a valid hour; expected 0 to 23"),
            ("0 0 1,32 * *", "UTC", "`32` is not a valid day; expected 1 to 31"),
            ("0 0 * * Sunday", "UTC", "not a valid day of the week; expected 0 to 6, 7 or SUN"),
            ("0 22-2 * * *", "UTC", "write `22-23,0-2`"),
            ("0 22-2/2 * * *", "UTC", "list the values of `22-2/2`"),
            ("*/0 * * * *", "UTC", "the step in `*/0` must be a positive number"),
            ("0 0 1,,2 * *", "UTC", "the list of days has an empty item"),
            ("0 1/3 * * *", "UTC", "write `1-23/3`"),
            ("0,5/20 */2 * * *", "UTC", "write `5-59/20`"),
            ("0 0 L * *", "UTC", "not part of Vixie cron"),
            ("0 0 30 2 *", "UTC", "never fires"),
            ("@reboot", "UTC", "@reboot"),
            ("0 \u{1b} * é *", "UTC", "invalid schedule"),
            ("@daily", "Europe/Berlim", "unknown time zone `Europe/Berlim`"),
            ("@daily", "", "unknown time zone"),
            ("@daily", "localtime", "unknown time zone"),
        ] {
            let error = Schedule::new(expression, zone).unwrap_err().to_string();
            assert!(error.contains(cause) && !error.contains('\u{1b}'), "{error}");
        }
    }

    #[test]
    fn the_id_is_frozen_and_ignores_case_and_spacing() {
        assert_eq!(
            Schedule::new(" 0  2 * * mon", "europe/berlin").unwrap().hash(),
            0x66a7_9d37_a709_49f4
        );
        let hash = |zone| Schedule::new("@daily", zone).unwrap().hash();
        assert_eq!(hash(" Europe/Berlin\r\n"), hash("Europe/Berlin"));
    }
}
