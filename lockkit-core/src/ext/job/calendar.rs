//! Runs a job once for each occurrence of a schedule. All times are Unix milliseconds.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::record::{RecordNames, future_record_error, schedules_prefix, to_millis, to_time};
use super::run::{JobRun, Record};
use super::schedule::Schedule;
use crate::api::{DistributedLock, Guard};
use crate::ext::exclusive_key;
use crate::types::{Error, Key, Request, Result};

/// A call that is at most this early waits for the occurrence.
const EARLY: u64 = 10_000;

/// A new schedule covers the occurrences from this long before its first call.
const NEW_SCHEDULE_GRACE: u64 = 5 * 60_000;

/// A success of `once_per` also counts for an occurrence that is less than this much later, because
/// its clock may have been behind. Occurrences are at least this far apart.
const MINUTE: u64 = 60_000;

/// The result of [`on_schedule`](crate::LockExt::on_schedule).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "the job may not have run"]
pub struct Occurrence<T> {
    /// The latest occurrence at the time of the call.
    pub scheduled_at: SystemTime,
    /// What the call did about it.
    pub outcome: ScheduleOutcome<T>,
    /// The following occurrence. It is in the past if the call took that long.
    pub next_due: SystemTime,
}

/// Whether a call ran an [`Occurrence`], or why not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ScheduleOutcome<T> {
    /// This call ran the job, and its success is recorded.
    Ran(T),
    /// This occurrence or a later one has succeeded.
    AlreadyDone,
    /// Another caller holds the key. Its run may still fail, so call again before the next occurrence.
    RunningElsewhere,
    /// Skipped: the occurrence was more than five minutes old when the schedule was first used.
    FirstSeen,
    /// Skipped: the occurrence is older than the schedule's [`max_delay`](Schedule::max_delay).
    TooLate,
}

#[cfg(feature = "blocking")]
impl<T> Occurrence<T> {
    /// Replaces the value of `Ran` with the result of `work`.
    pub(crate) fn try_map<U, E>(
        self,
        work: impl FnOnce(T) -> Result<U, E>,
    ) -> Result<Occurrence<U>, E> {
        let outcome = match self.outcome.into_ran() {
            Ok(value) => ScheduleOutcome::Ran(work(value)?),
            Err(skipped) => skipped,
        };
        Ok(Occurrence { scheduled_at: self.scheduled_at, outcome, next_due: self.next_due })
    }
}

impl<T> ScheduleOutcome<T> {
    /// Returns the value of `Ran`, or else this outcome with another type.
    fn into_ran<U>(self) -> Result<T, ScheduleOutcome<U>> {
        Err(match self {
            Self::Ran(value) => return Ok(value),
            Self::AlreadyDone => ScheduleOutcome::AlreadyDone,
            Self::RunningElsewhere => ScheduleOutcome::RunningElsewhere,
            Self::FirstSeen => ScheduleOutcome::FirstSeen,
            Self::TooLate => ScheduleOutcome::TooLate,
        })
    }
}

/// See [`LockExt::on_schedule`](crate::LockExt::on_schedule).
pub(crate) async fn on_schedule<L, T, E, W>(
    lock: &L,
    request: Request,
    schedule: &Schedule,
    job: impl FnOnce(Arc<Guard>, SystemTime) -> W,
) -> Result<Occurrence<T>, E>
where
    L: DistributedLock + ?Sized,
    W: Future<Output = Result<T, E>>,
    E: From<Error>,
{
    let Occurrence { scheduled_at, outcome, next_due } =
        JobRun::begin_occurrence(lock, request, schedule).await?;
    let outcome = match outcome.into_ran() {
        Ok(run) => {
            ScheduleOutcome::Ran(run.complete(lock, |guard| job(guard, scheduled_at)).await?)
        }
        Err(skipped) => skipped,
    };
    Ok(Occurrence { scheduled_at, outcome, next_due })
}

impl JobRun {
    /// Like [`begin`](Self::begin), for `on_schedule`.
    ///
    /// # Errors
    /// The errors of `on_schedule` that precede the job.
    ///
    /// # Cancel safety
    /// Cancel-safe.
    #[doc(hidden)]
    pub async fn begin_occurrence<L: DistributedLock + ?Sized>(
        lock: &L,
        request: Request,
        schedule: &Schedule,
    ) -> Result<Occurrence<Self>> {
        let (key, scheduler) = (exclusive_key(&request, "on_schedule")?, lock.core().scheduler());
        let names = RecordNames::for_schedule(&key, schedule.id())?;
        let now = || to_millis(scheduler.system_time());

        // The time of the call selects the occurrence, so a waiter does not repeat a long run.
        let called = now();
        let occurrence = schedule.latest(called + EARLY)?;
        let (next, new_origin) =
            (schedule.next_after(occurrence)?, called.saturating_sub(NEW_SCHEDULE_GRACE).max(1));
        if occurrence > called {
            crate::runtime::background::get_or_start()?;
            scheduler
                .sleep_until(scheduler.now() + Duration::from_millis(occurrence - called))
                .await;
        }
        let registered = match register(lock, &key, &names, new_origin).await {
            Err(error) if !error.is_retryable() => return Err(error),
            // The acquire retries an unavailable store until its timeout.
            result => result,
        };
        let decide = |mut record: Record| {
            let (now, newest) = (now(), record.success.max(record.origin));
            if newest > next && newest > now + NEW_SCHEDULE_GRACE {
                return Err(future_record_error(&key, newest, now));
            }
            if record.origin == 0 {
                record.origin = new_origin;
            }
            let delay = Duration::from_millis(now.saturating_sub(occurrence));
            Ok(match record.settles(occurrence) {
                Some(outcome) => Err(outcome),
                None if schedule.max_delay.is_some_and(|max| delay > max) => {
                    Err(ScheduleOutcome::TooLate)
                }
                None => Ok(Record { success: occurrence, ..record }),
            })
        };
        let claimed =
            Self::claim(lock, request, names.clone(), ScheduleOutcome::RunningElsewhere, decide)
                .await?;
        if registered.is_err() {
            // Without this, the next occurrence could be skipped as the first of a new schedule.
            register(lock, &key, &names, new_origin).await?;
        }
        let outcome = claimed.map_or_else(|skipped| skipped, ScheduleOutcome::Ran);
        Ok(Occurrence { scheduled_at: to_time(occurrence), outcome, next_due: to_time(next) })
    }
}

/// Records the first use of a schedule.
async fn register<L>(lock: &L, key: &Key, names: &RecordNames, origin: u64) -> Result<()>
where
    L: DistributedLock + ?Sized,
{
    if lock.watermark(&names.origin).await? == 0 {
        lock.raise_watermark(&Key::new(schedules_prefix(key))?, 1).await?;
        lock.raise_watermark(&names.origin, origin).await?;
    }
    Ok(())
}

impl Record {
    /// Returns why `occurrence` needs no run, if the record gives a reason.
    fn settles<T>(self, occurrence: u64) -> Option<ScheduleOutcome<T>> {
        if self.success.saturating_add(MINUTE) > occurrence {
            return Some(ScheduleOutcome::AlreadyDone);
        }
        (occurrence < self.origin).then_some(ScheduleOutcome::FirstSeen)
    }
}

/// Returns the latest occurrence of a job without changing anything. Its outcome is `Ran` if it
/// still needs a run.
///
/// # Errors
/// Same as [`DistributedLock::watermark`].
///
/// # Cancel safety
/// Cancel-safe.
#[doc(hidden)]
pub async fn latest_occurrence(
    lock: &dyn DistributedLock,
    key: &Key,
    schedule: &Schedule,
) -> Result<Occurrence<()>> {
    let record = Record::read(lock, &RecordNames::for_schedule(key, schedule.id())?).await?;
    let occurrence = schedule.latest(to_millis(lock.core().scheduler().system_time()))?;
    Ok(Occurrence {
        scheduled_at: to_time(occurrence),
        outcome: record.settles(occurrence).unwrap_or(ScheduleOutcome::Ran(())),
        next_due: to_time(schedule.next_after(occurrence)?),
    })
}
