//! Runs a job once for each occurrence of a schedule. All times are Unix milliseconds.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::record::{RecordNames, future_record_error, schedules_prefix, to_millis, to_time};
use super::run::{JobRun, Record, retry};
use super::schedule::Schedule;
use crate::api::{DistributedLock, Guard};
use crate::ext::exclusive_key;
use crate::types::{Error, Key, Request, Result};

/// A call that is at most this early waits for the occurrence.
const EARLY: u64 = 10_000;

/// A new schedule covers the occurrences from this long before its first call.
const NEW_SCHEDULE_GRACE: u64 = 5 * 60_000;

/// Occurrences are at least this far apart.
const MINUTE: u64 = 60_000;

/// How long the holder of the key may take to record that it runs the occurrence, and how often a
/// caller checks for that. Any other holder is a manual run or an earlier occurrence.
const START_TIMEOUT: Duration = Duration::from_secs(5);
const START_POLL: Duration = Duration::from_millis(100);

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
    /// Another caller has started the run, and the key is held. The run may still fail, so call
    /// again before the next occurrence.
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
        let started = Key::new(schedules_prefix(&key))?;
        let register = async || {
            if lock.watermark(&names.origin).await? == 0 {
                lock.raise_watermark(&started, 1).await?;
                lock.raise_watermark(&names.origin, new_origin).await?;
            }
            Ok::<_, Error>(())
        };
        let registered = match register().await {
            Err(error) if !error.is_retryable() => return Err(error),
            // The acquire retries an unavailable store until its timeout.
            result => result,
        };
        let decide = |mut record: Record| {
            let now = now();
            if record.origin == 0 {
                record.origin = new_origin;
            }
            let delay = Duration::from_millis(now.saturating_sub(occurrence));
            Ok(match record.settles(&key, occurrence, next, now)? {
                Some(outcome) => Err(outcome),
                None if schedule.max_delay.is_some_and(|max| delay > max) => {
                    Err(ScheduleOutcome::TooLate)
                }
                None => Ok(Record { success: occurrence, ..record }),
            })
        };
        let (core, ttl) = (lock.core(), request.ttl.unwrap_or(lock.core().settings().ttl));
        let has_started = || async {
            let latest = retry(core, ttl, Error::is_retryable, || lock.watermark(&started)).await?;
            Ok::<_, Error>(latest >= occurrence)
        };
        let (mut request, mut give_up_at) = (request, None);
        let outcome = loop {
            let busy = match Self::claim(lock, request.clone(), names.clone(), decide).await {
                Ok(Ok(run)) => {
                    let write = || lock.raise_watermark(&started, occurrence);
                    retry(core, ttl, Error::is_retryable, write).await?;
                    run.guard().ensure_held()?;
                    break ScheduleOutcome::Ran(run);
                }
                Ok(Err(ScheduleOutcome::TooLate)) if has_started().await? => {
                    let probe = request.timeout(Duration::ZERO);
                    break match lock.acquire_with(probe).await {
                        Err(error) if error.is_busy() => ScheduleOutcome::RunningElsewhere,
                        acquired => {
                            // A failed release is retried in the background.
                            let _ = acquired?.release().await;
                            ScheduleOutcome::TooLate
                        }
                    };
                }
                Ok(Err(skipped)) => break skipped,
                Err(error) if error.is_busy() => error,
                Err(error) => return Err(error),
            };
            if has_started().await? {
                break ScheduleOutcome::RunningElsewhere;
            }
            if scheduler.now() >= *give_up_at.get_or_insert(scheduler.now() + START_TIMEOUT) {
                return Err(busy);
            }
            // Unlike a short timeout, a try gives a slow store the time to respond.
            scheduler.sleep_until(scheduler.now() + START_POLL).await;
            request = request.timeout(Duration::ZERO);
        };
        if registered.is_err() {
            // Without this, the next occurrence could be skipped as the first of a new schedule.
            retry(core, ttl, Error::is_retryable, register).await?;
        }
        Ok(Occurrence { scheduled_at: to_time(occurrence), outcome, next_due: to_time(next) })
    }
}

impl Record {
    /// Returns why `occurrence` needs no run, if the record gives a reason.
    fn settles<T>(
        self,
        key: &Key,
        occurrence: u64,
        next: u64,
        now: u64,
    ) -> Result<Option<ScheduleOutcome<T>>> {
        let newest = self.success.max(self.origin);
        if newest > next && newest > now + NEW_SCHEDULE_GRACE {
            return Err(future_record_error(key, newest, now));
        }
        // Occurrences are whole minutes. Any other time is from `once_per`, which may run a tenth of
        // its period early.
        let early = if self.success.is_multiple_of(MINUTE) { 0 } else { (next - occurrence) / 10 };
        if self.success.saturating_add(early.max(MINUTE)) > occurrence {
            return Ok(Some(ScheduleOutcome::AlreadyDone));
        }
        Ok((occurrence < self.origin).then_some(ScheduleOutcome::FirstSeen))
    }
}

/// Returns the latest occurrence of a job without changing anything. Its outcome is `Ran` if it
/// still needs a run.
///
/// # Errors
/// Any error of [`DistributedLock::watermark`], or [`Error::Configuration`] if the record is implausible.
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
    let now = to_millis(lock.core().scheduler().system_time());
    let occurrence = schedule.latest(now)?;
    let next = schedule.next_after(occurrence)?;
    Ok(Occurrence {
        scheduled_at: to_time(occurrence),
        outcome: record.settles(key, occurrence, next, now)?.unwrap_or(ScheduleOutcome::Ran(())),
        next_due: to_time(next),
    })
}
