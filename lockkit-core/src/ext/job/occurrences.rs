//! Relates the occurrences of a schedule to a job's record. All times are Unix milliseconds.

use std::time::Duration;

use super::decision::{Slot, Timetable};
use super::names::RecordNames;
use super::record::Record;
use super::schedule::Schedule;
use super::selection::{Handled, TimetableId};
use crate::types::{Key, Result};

/// Occurrences are at least this far apart.
const MINUTE: u64 = 60_000;

/// A new schedule runs the latest occurrence if that was at most this long before its first call.
/// Its origin is this long before that call.
const NEW_SCHEDULE_GRACE: u64 = 5 * MINUTE;

/// The most by which two versions of the time zone data are assumed to differ.
const MAX_ZONE_SHIFT: u64 = 180 * MINUTE;

/// Counting missed occurrences stops here, because each takes a search.
const MAX_MISSED: u32 = 1000;

impl Timetable for Schedule {
    fn id(&self) -> TimetableId {
        TimetableId::of_schedule(self.hash())
    }

    fn names(&self, key: &Key) -> Result<RecordNames> {
        RecordNames::for_schedule(key, self.hash())
    }

    fn text(&self) -> Option<&str> {
        Some(&self.text)
    }

    fn slot(&self, record: &Record, time: u64, now: u64) -> Result<Slot> {
        let own = self.latest(time)?;
        let next = self.next_after(own)?;
        let started_here = self.started_here(record);
        // Hosts agree on the time that the first of them has recorded.
        let at = if started_here == own { record.started } else { own };
        let origin = match record.origin {
            0 => time.saturating_sub(NEW_SCHEDULE_GRACE).max(1),
            origin => origin,
        };
        let newest = record.success.max(origin);
        let delay = Duration::from_millis(now.saturating_sub(at));
        Ok(Slot {
            at,
            opens: at,
            next,
            origin,
            is_done: covers(record.success, at, next),
            is_before_origin: at < origin,
            is_too_late: self.max_delay.is_some_and(|max| delay > max),
            may_have_started: record.started >= at,
            zones_differ: started_here != record.started,
            implausible: (newest > next && newest > now + NEW_SCHEDULE_GRACE).then_some(newest),
        })
    }

    fn first_due(&self, record: &Record) -> Option<u64> {
        let mut settled = record.success;
        if self.started_here(record) != record.started {
            settled = self.nearest(settled);
        }
        let first = self.next_after(settled.max(self.exists_from(record)? - 1)).ok()?;
        let second = self.next_after(first).ok()?;
        Some(if covers(record.success, first, second) { second } else { first })
    }

    fn missed(&self, record: &Record, slot: &Slot) -> Option<(u64, u32)> {
        let handled = record.handled.map_or(0, |handled| handled.at);
        let known = self.started_here(record).max(record.started).max(handled);
        let first = self.first_due(record)?.max(self.next_after(known).ok()?);
        let all = std::iter::successors(Some(first), |time| self.next_after(*time).ok());
        let missed = all.take_while(|time| *time < slot.at).zip(1..=MAX_MISSED);
        missed.last().map(|(_, count)| (first, count))
    }
}

impl Schedule {
    /// The time from which the job is responsible for its occurrences. Of those before its first
    /// call, that includes at most the latest. `None` if the next call registers the schedule as new.
    fn exists_from(&self, record: &Record) -> Option<u64> {
        if record.origin == 0 {
            return None;
        }
        let first_call = record.origin.saturating_add(NEW_SCHEDULE_GRACE);
        Some(self.latest(first_call).unwrap_or(0).max(record.origin))
    }

    /// Returns this host's time for the latest occurrence whose run has started.
    ///
    /// That differs from the record if a run of this very schedule started at a time that is not an
    /// occurrence here. The other host then has other time zone data, and meant the nearest one.
    fn started_here(&self, record: &Record) -> u64 {
        let is_own =
            |handled: Handled| handled.at == record.started && handled.timetable == self.id();
        if record.handled.is_some_and(is_own) {
            self.nearest(record.started)
        } else {
            record.started
        }
    }

    /// Returns the occurrence that `time` stands for, or `time` if none is near.
    fn nearest(&self, time: u64) -> u64 {
        let candidates = [self.latest(time), self.next_after(time)].into_iter().flatten();
        let nearest = candidates.min_by_key(|candidate| candidate.abs_diff(time));
        nearest.filter(|nearest| nearest.abs_diff(time) <= MAX_ZONE_SHIFT).unwrap_or(time)
    }
}

/// Whether a `success` counts for `occurrence`, which is followed by `next`.
fn covers(success: u64, occurrence: u64, next: u64) -> bool {
    // Occurrences are whole minutes. Any other time is from `once_per`, which may run a tenth of its
    // period early.
    let early =
        if success.is_multiple_of(MINUTE) { 0 } else { next.saturating_sub(occurrence) / 10 };
    success.saturating_add(early.max(MINUTE)) > occurrence
}
