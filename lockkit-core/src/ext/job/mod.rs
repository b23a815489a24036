//! Runs a job once per period, and records its success in the store.

pub(crate) mod record;
mod schedule;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use self::record::{RecordNames, to_millis, to_time};
use self::schedule::Period;
use super::exclusive_key;
use super::with::ReleaseOnDrop;
use crate::api::{Core, DistributedLock, Guard, TryAcquire};
use crate::types::{Error, Key, Request, Result, Wait};
use crate::util::Backoff;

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
    let run = match JobRun::begin(lock, request, period).await?.into_ran() {
        Ok(run) => run,
        Err(skipped) => return Ok(skipped),
    };
    let result = run.guard().run(job(Arc::clone(run.guard()))).await.map_err(Error::from)?;
    let finished = run.finish(lock, result.is_ok()).await;
    let value = result?;
    finished?;
    Ok(JobOutcome::Ran(value))
}

/// A job that is due, and its lock. These are the steps of [`once_per`](crate::LockExt::once_per),
/// for work that cannot be cancelled by dropping a future. Dropping it releases the lock.
#[derive(Debug)]
pub struct JobRun {
    guard: ReleaseOnDrop,
    names: RecordNames,
    started: u64,
    ttl: Duration,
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
        request.wait.get_or_insert(Wait::Within(Duration::ZERO));
        let ttl = request.ttl.unwrap_or(lock.core().settings().ttl);
        let (names, period) = (RecordNames::new(&key)?, Period::new(period)?);

        // The time of the call selects the period. Otherwise a caller that waits for a long run would
        // repeat it as soon as it ends.
        let called = to_millis(lock.core().scheduler().system_time());
        let decide = |record| State::new(lock.core(), &key, period, record, called);

        // A caller that comes too late must not lock the key, or others would find the job running.
        let unlocked = async { Ok((lock.watermark(&names.success).await?, lock.watermark(&names.origin).await?)) };
        match unlocked.await.and_then(decide) {
            Ok(State::Done { last_success }) => {
                return Ok(JobOutcome::AlreadyDone { last_success });
            }
            // The acquire retries an unavailable store until its timeout.
            Ok(State::Due { .. }) | Err(Error::Unavailable(_)) => {}
            Err(error) => return Err(error),
        }
        let Some(guard) = TryAcquire::new(lock.acquire_with(request)).await? else {
            return Ok(JobOutcome::RunningElsewhere);
        };
        let is_transient = |error: &Error| error.is_retryable() && guard.is_held();
        // Only this read is conclusive, because a success is recorded before its lock is released.
        let read = |name| retry(lock.core(), ttl, is_transient, move || lock.watermark(name));
        match decide((read(&names.success).await?, read(&names.origin).await?))? {
            State::Done { last_success } => {
                // A failed release is retried in the background.
                let _ = guard.release().await;
                Ok(JobOutcome::AlreadyDone { last_success })
            }
            State::Due { origin, now } => {
                // Before every run, so that a client that cannot write the record runs nothing.
                let write = || lock.raise_watermark(&names.origin, origin);
                retry(lock.core(), ttl, is_transient, write).await?;
                guard.ensure_held()?;
                let guard = ReleaseOnDrop(Arc::new(guard));
                Ok(JobOutcome::Ran(Self { guard, names, started: now, ttl }))
            }
        }
    }

    /// Returns the guard of the job's lock.
    pub fn guard(&self) -> &Arc<Guard> {
        &self.guard.0
    }

    /// Records that the job has succeeded. Call it before releasing the guard.
    ///
    /// # Errors
    /// [`Error::Lost`] if the lock has been lost, because the job may have stopped early.
    /// [`Error::Unavailable`] or [`Error::Permission`] after retrying for one TTL.
    ///
    /// # Cancel safety
    /// If cancelled after the first poll, the success may still be recorded.
    pub async fn record_success<L: DistributedLock + ?Sized>(&self, lock: &L) -> Result<()> {
        // Work that has released the lock itself has still succeeded.
        if let Some(lost) = self.guard().loss() {
            return Err(Error::Lost(lost));
        }
        // This client could write the record before the run, so a denial may be brief.
        let is_transient = |error: &Error| matches!(error, Error::Unavailable(_) | Error::Permission(_));
        let write = || lock.raise_watermark(&self.names.success, self.started);
        retry(lock.core(), self.ttl, is_transient, write).await.map_err(|error| {
            error.about(&format!(
                "the job `{}` succeeded, but may run again because recording that failed",
                self.guard().key()
            ))
        })
    }

    /// Records a success, if any, and releases the lock.
    pub(crate) async fn finish<L>(self, lock: &L, succeeded: bool) -> Result<()>
    where
        L: DistributedLock + ?Sized,
    {
        let recorded = if succeeded { self.record_success(lock).await } else { Ok(()) };
        match self.guard().release().await {
            Err(lost @ Error::Lost(_)) => recorded.and(Err(lost)),
            _ => recorded,
        }
    }
}

/// Repeats a read or write of the record after transient errors, for up to `limit`.
async fn retry<T, F: Future<Output = Result<T>>>(
    core: &Core,
    limit: Duration,
    is_transient: impl Fn(&Error) -> bool,
    request: impl Fn() -> F,
) -> Result<T> {
    let (scheduler, (min, max)) = (core.scheduler(), core.settings().poll);
    let (give_up_at, mut backoff) = (scheduler.now() + limit, Backoff::between(min, max));
    loop {
        match request().await {
            Err(error) if is_transient(&error) && scheduler.now() < give_up_at => {}
            result => return result,
        }
        scheduler.sleep_until(scheduler.now() + backoff.next_delay()).await;
    }
}

/// What the record implies for the period of a call.
enum State {
    Due { origin: u64, now: u64 },
    Done { last_success: SystemTime },
}

impl State {
    /// `record` is the last success and the origin, and `called` the time of the call.
    fn new(core: &Core, key: &Key, period: Period, record: (u64, u64), called: u64) -> Result<Self> {
        let ((success, origin), now) = (record, to_millis(core.scheduler().system_time()));
        // A store that evicts or loses data can have a success without an origin.
        let origin = [origin, success].into_iter().find(|time| *time != 0).unwrap_or(now);
        if period.is_implausible(success, now) {
            let [success, now] =
                [success, now].map(|t| humantime::format_rfc3339_seconds(to_time(t)));
            return Err(Error::configuration(format!(
                "the last success of the job `{key}` is recorded at {success}, but this machine's \
                 clock reads {now}; correct the wrong clock, and if it wrote the record, remove that \
                 with `lockkit forget` or `forget_job`"
            )));
        }
        Ok(if success == 0 || period.is_due(origin, success, called) {
            Self::Due { origin, now }
        } else {
            Self::Done { last_success: to_time(success) }
        })
    }
}
