//! Runs a job once per period or on a schedule, and records its success in the store.

#[cfg(feature = "schedule")]
pub(crate) mod calendar;
mod period;
pub(crate) mod record;
mod run;
#[cfg(feature = "schedule")]
pub(crate) mod schedule;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use self::period::Period;
use self::record::{RecordNames, future_record_error, to_millis, to_time};
pub use self::run::JobRun;
use self::run::Record;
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
    /// Another caller holds the key. Its run may still fail.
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
        request: Request,
        period: Duration,
    ) -> Result<JobOutcome<Self>> {
        let key = exclusive_key(&request, "once_per")?;
        let (names, period) = (RecordNames::new(&key)?, Period::new(period)?);
        let now = || to_millis(lock.core().scheduler().system_time());
        // The time of the call selects the period, so a waiter does not repeat a long run.
        let called = now();
        let decide = |Record { success, origin }| {
            let now = now();
            // A store that evicts or loses data can have a success without an origin.
            let origin = [origin, success].into_iter().find(|time| *time != 0).unwrap_or(now);
            if period.is_implausible(success, now) {
                return Err(future_record_error(&key, success, now));
            }
            Ok(match success == 0 || period.is_due(origin, success, called) {
                true => Ok(Record { success: now, origin }),
                false => Err(JobOutcome::AlreadyDone { last_success: to_time(success) }),
            })
        };
        match Self::claim(lock, request, names, decide).await {
            Err(error) if error.is_busy() => Ok(JobOutcome::RunningElsewhere),
            claimed => Ok(claimed?.map_or_else(|skipped| skipped, JobOutcome::Ran)),
        }
    }
}
