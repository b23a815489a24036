//! Runs a job once for each occurrence of a schedule. All times are Unix milliseconds.
//!
//! A success records its scheduled time, so one write marks the run as done for every schedule and for
//! `once_per`. Each schedule has its own record of first use, so that two do not reset each other.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::call::Call;
use super::decision::{Decision, Outcome, Timetable, decide};
use super::record::{Record, now, to_time};
use super::run::JobRun;
use super::schedule::Schedule;
use crate::api::{DistributedLock, Guard};
use crate::ext::exclusive_key;
use crate::types::{Error, Key, Request, Result};

/// A call that is at most this early waits for the occurrence.
const EARLY: u64 = 10_000;

/// The result of [`on_schedule`](crate::LockExt::on_schedule).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "the job may not have run"]
pub struct Occurrence<T> {
    /// The latest occurrence at the time of the call, or after its wait if the job was still due.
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

impl<T> Occurrence<T> {
    /// Describes `decision`. `ran` is set if the job is due.
    fn new(decision: &Decision, ran: Option<T>) -> Self {
        let outcome = match (ran, decision.outcome) {
            (Some(value), _) => ScheduleOutcome::Ran(value),
            (None, Outcome::AlreadyDone) => ScheduleOutcome::AlreadyDone,
            (None, Outcome::FirstSeen) => ScheduleOutcome::FirstSeen,
            (None, Outcome::TooLate) => ScheduleOutcome::TooLate,
            (None, Outcome::RunningElsewhere | Outcome::Due) => ScheduleOutcome::RunningElsewhere,
        };
        let slot = &decision.slot;
        Self { scheduled_at: to_time(slot.at), outcome, next_due: to_time(slot.next) }
    }

    /// Replaces the value of `Ran` with the result of `work`.
    #[cfg(feature = "blocking")]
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
    pub async fn begin_occurrence<L: DistributedLock + ?Sized>(
        lock: &L,
        mut request: Request,
        schedule: &Schedule,
    ) -> Result<Occurrence<Self>> {
        let key = exclusive_key(&request, "on_schedule")?;
        lock.core().begin_call(&mut request);
        let called = now(lock.core());
        let occurrence = schedule.latest(called + EARLY)?;
        let call = Call::new(lock, &key, request, schedule, called.max(occurrence))?;
        if occurrence > called {
            crate::runtime::background::get_or_start()?;
            let scheduler = lock.core().scheduler();
            let delay = Duration::from_millis(occurrence - called);
            scheduler.sleep_until(scheduler.now() + delay).await;
        }
        let begun = call.begin().await?;
        Ok(Occurrence::new(&begun.decision, begun.run))
    }
}

/// Returns the latest occurrence of a job without changing anything. Its outcome is `Ran` if it
/// still needs a run.
///
/// # Errors
/// Any error of [`Administrator::watermark`](crate::Administrator::watermark), or [`Error::Configuration`] if the record is implausible.
///
/// # Cancel safety
/// Cancel-safe.
pub async fn latest_occurrence(
    lock: &dyn DistributedLock,
    key: &Key,
    schedule: &Schedule,
) -> Result<Occurrence<()>> {
    let names = schedule.names(key)?;
    let mut record = Record::read(lock, &names).await?;
    // Only a call can skip an occurrence as `FirstSeen`.
    record.origin = record.origin.max(1);
    let now = now(lock.core());
    let decision = decide(key, schedule, &record, None, now, now)?;
    let needs_run = matches!(decision.outcome, Outcome::Due | Outcome::TooLate);
    Ok(Occurrence::new(&decision, needs_run.then_some(())))
}
