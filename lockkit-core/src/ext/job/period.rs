//! Divides time into the periods of a job. All times are Unix milliseconds.

use std::time::Duration;

use super::decision::{Slot, Timetable};
use super::names::RecordNames;
use super::record::{MAX_MILLIS, Record};
use super::selection::TimetableId;
use crate::types::{Error, Key, Result};

/// Each period opens this fraction of its length early, for instances whose clock is behind.
const EARLY_DIVISOR: i128 = 10;

/// A record is plausible if it is at most one period ahead of the local clock, or at most this much.
const MIN_PLAUSIBLE_LEAD: i128 = 60_000;

/// The length of a job's period.
#[derive(Debug, Clone, Copy)]
pub(super) struct Period(i128);

impl Period {
    pub(super) fn new(period: Duration) -> Result<Self> {
        match i128::try_from(period.as_millis()) {
            Ok(millis) if millis > 0 => Ok(Self(millis)),
            _ => Err(Error::configuration("the period of a job must be at least 1 ms")),
        }
    }

    /// The number of the period that contains `time`.
    ///
    /// The periods are counted from `origin`, the job's first attempt, so late runs do not shift them.
    /// Counting from the Unix epoch would put a boundary at midnight, where most jobs start and a
    /// small clock error would repeat or skip a run.
    fn number(self, origin: u64, time: u64) -> i128 {
        (i128::from(time) - i128::from(origin) + self.0 / EARLY_DIVISOR).div_euclid(self.0)
    }

    /// When the period with this `number` is scheduled to start. It opens earlier.
    fn start(self, origin: u64, number: i128) -> i128 {
        i128::from(origin) + number * self.0
    }

    /// Whether `now` is in a later period than `last_success`.
    fn is_due(self, origin: u64, last_success: u64, now: u64) -> bool {
        self.number(origin, now) > self.number(origin, last_success)
    }

    /// Whether `last_success` is so far ahead of `now` that one of the clocks must be wrong.
    fn is_implausible(self, last_success: u64, now: u64) -> bool {
        i128::from(last_success) - i128::from(now) > self.0.max(MIN_PLAUSIBLE_LEAD)
    }
}

impl Timetable for Period {
    fn id(&self) -> TimetableId {
        TimetableId::of_period(clamp(self.0))
    }

    fn names(&self, key: &Key) -> Result<RecordNames> {
        RecordNames::new(key)
    }

    fn slot(&self, record: &Record, time: u64, now: u64) -> Result<Slot> {
        let origin = origin(record).unwrap_or(now);
        let number = self.number(origin, time);
        Ok(Slot {
            at: now,
            opens: clamp(self.start(origin, number) - self.0 / EARLY_DIVISOR),
            next: clamp(self.start(origin, number + 1)),
            origin,
            is_done: record.success != 0 && !self.is_due(origin, record.success, time),
            may_have_started: true,
            implausible: self.is_implausible(record.success, now).then_some(record.success),
            ..Slot::default()
        })
    }

    fn first_due(&self, record: &Record) -> Option<u64> {
        let origin = origin(record)?;
        if record.success == 0 {
            return Some(origin);
        }
        Some(clamp(self.start(origin, self.number(origin, record.success) + 1)))
    }
}

/// A store that evicts or loses data can have a success without an origin.
fn origin(record: &Record) -> Option<u64> {
    [record.origin, record.success].into_iter().find(|time| *time != 0)
}

fn clamp(time: i128) -> u64 {
    u64::try_from(time.max(0)).unwrap_or(MAX_MILLIS).min(MAX_MILLIS)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const DAY: u64 = 86_400_000;
    const ORIGIN: u64 = 20_000 * DAY;

    /// Returns the calls that run the job. The first call is its first attempt.
    fn runs(calls: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let period = Period::new(Duration::from_millis(DAY)).unwrap();
        let mut runs: Vec<u64> = Vec::new();
        for now in calls {
            if runs.last().is_none_or(|last| period.is_due(runs[0], *last, now)) {
                runs.push(now);
            }
        }
        runs
    }

    proptest! {
        #[test]
        fn skewed_instances_run_the_job_once_a_day(
            phase in 0..DAY,
            days in prop::collection::vec(prop::collection::vec(0..DAY / 10, 1..4), 1..40),
        ) {
            let calls = days.iter().zip(0..).flat_map(|(skews, day)| {
                skews.iter().map(move |skew| ORIGIN + phase + day * DAY + skew)
            });
            let run_days = runs(calls).into_iter().map(|time| (time - ORIGIN - phase) / DAY);
            prop_assert!(run_days.eq(0..days.len() as u64));
        }
    }

    #[test]
    fn frequent_calls_do_not_drift() {
        let step = 7 * 60_000;
        let runs = runs((ORIGIN..ORIGIN + 999 * DAY).step_by(step));
        assert_eq!(runs.len(), 1000);
        assert!(runs[999].abs_diff(ORIGIN + 999 * DAY - DAY / 10) < step as u64);
    }

    #[test]
    fn a_late_run_does_not_postpone_the_next_and_missed_periods_are_not_made_up() {
        let calls = [0, DAY * 18 / 10, 2 * DAY, 9 * DAY, 9 * DAY + 1].map(|time| ORIGIN + time);
        assert_eq!(runs(calls), calls[..4]);
    }

    #[test]
    fn extreme_periods_do_not_overflow() {
        assert!(Period::new(Duration::from_micros(999)).is_err());
        let longest = Period::new(Duration::MAX).unwrap();
        assert!(!longest.is_due(1, 1, u64::MAX) && !longest.is_implausible(u64::MAX, 0));
    }
}
