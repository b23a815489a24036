//! The steps that all jobs share: read the record, lock the key, read it again, and record a success.

use std::sync::Arc;
use std::time::Duration;

use super::record::RecordNames;
use crate::api::{Core, DistributedLock, Guard};
use crate::ext::with::ReleaseOnDrop;
use crate::types::{Error, Request, Result, Wait};
use crate::util::Backoff;

/// A job that is due, and its lock. These are the steps of [`once_per`](crate::LockExt::once_per),
/// for work that cannot be cancelled by dropping a future. Dropping it releases the lock.
#[derive(Debug)]
pub struct JobRun {
    guard: ReleaseOnDrop,
    names: RecordNames,
    success: u64,
    ttl: Duration,
}

/// The values of a job's watermarks. Zero stands for a missing one.
#[derive(Debug, Clone, Copy)]
pub(super) struct Record {
    pub(super) success: u64,
    pub(super) origin: u64,
}

impl Record {
    pub(super) async fn read<L>(lock: &L, names: &RecordNames) -> Result<Self>
    where
        L: DistributedLock + ?Sized,
    {
        let success = lock.watermark(&names.success).await?;
        Ok(Self { success, origin: lock.watermark(&names.origin).await? })
    }
}

impl JobRun {
    /// Locks the key if the job is due. Otherwise returns the reason to skip it. `decide` returns
    /// such a reason, or the record that a success will leave.
    pub(super) async fn claim<L: DistributedLock + ?Sized, Skip>(
        lock: &L,
        mut request: Request,
        names: RecordNames,
        decide: impl Fn(Record) -> Result<Result<Record, Skip>>,
    ) -> Result<Result<Self, Skip>> {
        request.wait.get_or_insert(Wait::Within(Duration::ZERO));
        let ttl = request.ttl.unwrap_or(lock.core().settings().ttl);

        // A caller that comes too late must not lock the key, or others would find the job running.
        match Record::read(lock, &names).await.and_then(&decide) {
            Ok(Err(skip)) => return Ok(Err(skip)),
            // The acquire retries an unavailable store until its timeout.
            Ok(Ok(_)) | Err(Error::Unavailable(_)) => {}
            Err(error) => return Err(error),
        }
        let guard = lock.acquire_with(request).await?;
        let is_transient = |error: &Error| error.is_retryable() && guard.is_held();
        // Only this read is conclusive, because a success is recorded before its lock is released.
        let read = |name| retry(lock.core(), ttl, is_transient, move || lock.watermark(name));
        let success = read(&names.success).await?;
        match decide(Record { success, origin: read(&names.origin).await? })? {
            Err(skip) => {
                // A failed release is retried in the background.
                let _ = guard.release().await;
                Ok(Err(skip))
            }
            Ok(Record { success, origin }) => {
                // Before every run, so that a client that cannot write the record runs nothing.
                let write = || lock.raise_watermark(&names.origin, origin);
                retry(lock.core(), ttl, is_transient, write).await?;
                guard.ensure_held()?;
                Ok(Ok(Self { guard: ReleaseOnDrop(Arc::new(guard)), names, success, ttl }))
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
        let is_transient =
            |error: &Error| matches!(error, Error::Unavailable(_) | Error::Permission(_));
        let write = || lock.raise_watermark(&self.names.success, self.success);
        retry(lock.core(), self.ttl, is_transient, write).await.map_err(|error| {
            error.about(&format!(
                "the job `{}` succeeded, but may run again because recording that failed",
                self.guard().key()
            ))
        })
    }

    /// Runs `job` while the lock is held, then [finishes](Self::finish).
    pub(super) async fn complete<L, T, E, W>(
        self,
        lock: &L,
        job: impl FnOnce(Arc<Guard>) -> W,
    ) -> Result<T, E>
    where
        L: DistributedLock + ?Sized,
        W: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        let result = self.guard().run(job(Arc::clone(self.guard()))).await.map_err(Error::from)?;
        let finished = self.finish(lock, result.is_ok()).await;
        let value = result?;
        finished?;
        Ok(value)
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

/// Repeats a read or write of the record after transient errors, for up to `limit`. Like a renewal,
/// a slow request may use all of that time.
pub(super) async fn retry<T, F: Future<Output = Result<T>>>(
    core: &Core,
    limit: Duration,
    is_transient: impl Fn(&Error) -> bool,
    request: impl Fn() -> F,
) -> Result<T> {
    let (scheduler, (min, max)) = (core.scheduler(), core.settings().poll);
    let (give_up_at, mut backoff) = (scheduler.now() + limit, Backoff::between(min, max));
    loop {
        let deadline = core.deadline(give_up_at.since(scheduler.now()));
        match deadline.scope(request()).await {
            Err(error) if is_transient(&error) && scheduler.now() < give_up_at => {}
            result => return result,
        }
        scheduler.sleep_until(scheduler.now() + backoff.next_delay()).await;
    }
}
