//! Runs a job once per period or on a schedule, and records its attempts in the store.
//!
//! The record is separate from the lock, because a lease cannot distinguish success from failure, and a
//! session cannot outlive its process. It uses the clients' clocks, because etcd has no wall clock.

// Each line imports only from the lines below it:
//
//   calendar, list         `on_schedule` and `jobs`; `once_per` is in this file
//   call, status           the steps before the work; the view of one job
//   run                    the steps after the work
//   report, holder         events and warnings; the holder of the key
//   writes                 what the start of a run records
//   period, occurrences    the two timetables
//   decision               the pure function that decides about a call
//   record                 a job's watermarks
//   names, attempt, selection, schedule   stored formats and the calendar
//   cron                   the syntax of a schedule

mod attempt;
#[cfg(feature = "schedule")]
pub(crate) mod calendar;
mod call;
#[cfg(feature = "schedule")]
mod cron;
mod decision;
mod holder;
pub(crate) mod list;
mod names;
#[cfg(feature = "schedule")]
mod occurrences;
mod period;
pub(crate) mod record;
mod report;
mod run;
#[cfg(feature = "schedule")]
pub(crate) mod schedule;
mod selection;
pub(crate) mod status;
mod writes;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use self::call::Call;
use self::decision::Outcome;
use self::period::Period;
use self::record::{now, to_time};
pub use self::run::JobRun;
use super::exclusive_key;
use crate::api::{DistributedLock, Guard};
use crate::types::{Error, Request, Result};

/// The result of [`once_per`](crate::LockExt::once_per).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use = "the job may not have run"]
pub enum JobOutcome<T> {
    /// This call ran the job, and its success is recorded.
    Ran(T),
    /// The job has already succeeded in this period.
    AlreadyDone {
        /// When that run started, on the clock of the instance that ran it.
        last_success: SystemTime,
    },
    /// Another caller's attempt for this period holds the key, and may still fail.
    RunningElsewhere,
}

impl<T> JobOutcome<T> {
    /// Returns the value of `Ran`, or else this outcome with another type.
    pub(crate) fn into_ran<U>(self) -> Result<T, JobOutcome<U>> {
        match self {
            Self::Ran(value) => Ok(value),
            Self::AlreadyDone { last_success } => Err(JobOutcome::AlreadyDone { last_success }),
            Self::RunningElsewhere => Err(JobOutcome::RunningElsewhere),
        }
    }
}

/// See [`LockExt::once_per`](crate::LockExt::once_per).
pub(crate) async fn once_per<L, T, E, W>(
    lock: &L,
    request: Request,
    period: Duration,
    job: impl FnOnce(Arc<Guard>) -> W,
) -> Result<JobOutcome<T>, E>
where
    L: DistributedLock + ?Sized,
    W: Future<Output = Result<T, E>>,
    E: From<Error>,
{
    match JobRun::begin(lock, request, period).await?.into_ran() {
        Ok(run) => run.complete(lock, job).await.map(JobOutcome::Ran),
        Err(skipped) => Ok(skipped),
    }
}

impl JobRun {
    /// Returns [`JobOutcome::Ran`] if the job is due and the caller now holds its lock.
    ///
    /// # Errors
    /// The errors of [`once_per`](crate::LockExt::once_per) that precede the job.
    ///
    /// # Cancel safety
    /// Cancel-safe.
    pub async fn begin<L: DistributedLock + ?Sized>(
        lock: &L,
        mut request: Request,
        period: Duration,
    ) -> Result<JobOutcome<Self>> {
        let key = exclusive_key(&request, "once_per")?;
        lock.core().begin_call(&mut request);
        let period = Period::new(period)?;
        let begun = Call::new(lock, &key, request, &period, now(lock.core()))?.begin().await?;
        Ok(match begun.run {
            Some(run) => JobOutcome::Ran(run),
            None if begun.decision.outcome == Outcome::AlreadyDone => {
                JobOutcome::AlreadyDone { last_success: to_time(begun.record.success) }
            }
            None => JobOutcome::RunningElsewhere,
        })
    }
}
