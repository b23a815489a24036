//! A job's run, from its recorded start to its recorded end.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::attempt::{Attempt, Ending, Progress};
use super::names::RecordNames;
use super::record::retry;
use super::report::{self, CallResult, JobTimes};
use crate::api::{Administrator, Core, DistributedLock, Guard};
use crate::ext::with::ReleaseOnDrop;
use crate::types::{BootInstant, Error, Result};

/// A job that is due, and its lock. These are the steps of [`once_per`](crate::LockExt::once_per),
/// for work that cannot be cancelled by dropping a future. Dropping it releases the lock.
#[derive(Debug)]
pub struct JobRun {
    pub(super) guard: ReleaseOnDrop,
    pub(super) core: Core,
    pub(super) names: RecordNames,
    pub(super) attempt: Attempt,
    pub(super) started: BootInstant,
    pub(super) ttl: Duration,
    pub(super) after_success: JobTimes,
    pub(super) after_failure: JobTimes,
    pub(super) is_reported: AtomicBool,
}

impl JobRun {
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
        // Work that has released the lock itself has still succeeded. A later loss does not change that.
        let recorded = if let Some(lost) = self.guard().loss() {
            Err(Error::Lost(lost))
        } else {
            let give_up_at = self.core.scheduler().now() + self.ttl;
            if self.write_success_with_end(lock).await {
                self.report(Ending::Succeeded);
                return Ok(());
            }
            self.write_success(lock, give_up_at).await
        };
        let ending = if recorded.is_ok() { Ending::Succeeded } else { Ending::Failed(None) };
        self.record_end(lock, ending).await;
        recorded
    }

    /// Records that the job has failed. Call it before releasing the guard.
    ///
    /// # Cancel safety
    /// If cancelled, the attempt may be listed as crashed.
    pub async fn record_failure<L>(&self, lock: &L, exit_code: Option<u8>)
    where
        L: DistributedLock + ?Sized,
    {
        self.record_end(lock, Ending::Failed(exit_code)).await;
    }

    /// Returns whether one request has recorded both. Otherwise each needs its own, because only the
    /// success is worth retrying for a whole TTL.
    async fn write_success_with_end<L: DistributedLock + ?Sized>(&self, lock: &L) -> bool {
        let raises = [
            (self.names.success.clone(), self.after_success.last_success),
            (self.names.attempt.clone(), self.ended(Ending::Succeeded).encode()),
        ];
        Administrator::new(lock).raise_watermarks(&raises).await.is_ok()
    }

    fn ended(&self, ending: Ending) -> Attempt {
        let duration = self.core.scheduler().now().since(self.started);
        Attempt { progress: Progress::Ended(ending, duration), ..self.attempt }
    }

    async fn write_success<L>(&self, lock: &L, give_up_at: BootInstant) -> Result<()>
    where
        L: DistributedLock + ?Sized,
    {
        let write = |admin| {
            Administrator::raise_watermark(
                admin,
                &self.names.success,
                self.after_success.last_success,
            )
        };
        let limit = give_up_at.since(self.core.scheduler().now());
        retry(lock, limit, is_transient, write).await.map_err(|error| {
            error.context(&format!(
                "the job `{}` succeeded, but may run again because recording that failed",
                self.names.key.redacted()
            ))
        })
    }

    /// Whether the job is due does not depend on this write, so its failure is no error.
    async fn record_end<L: DistributedLock + ?Sized>(&self, lock: &L, ending: Ending) {
        self.report(ending);
        let ended = self.ended(ending);
        let write =
            |admin| Administrator::raise_watermark(admin, &self.names.attempt, ended.encode());
        // A lost lock leaves time for one request, which cannot replace a later attempt.
        let written = retry(lock, self.guard().remaining(), is_transient, write).await;
        if written.is_err() && ending != Ending::Succeeded {
            self.core.warn(format!(
                "a failure of the job `{}` could not be recorded, so it is listed as crashed",
                self.names.key.redacted()
            ));
        }
    }

    /// Emits the run's only event.
    fn report(&self, ending: Ending) {
        if self.is_reported.swap(true, Ordering::Relaxed) {
            return;
        }
        let (outcome, times) = match ending {
            Ending::Succeeded => (CallResult::Succeeded, self.after_success),
            Ending::Failed(_) => (CallResult::Failed, self.after_failure),
        };
        report::outcome(&self.core, &self.names.key, outcome, times);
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
        let result = match self.guard().run(job(Arc::clone(self.guard()))).await {
            Ok(result) => result,
            Err(interrupted) => Err(Error::from(interrupted).into()),
        };
        let finished = self.finish(lock, result.is_ok()).await;
        let value = result?;
        finished?;
        Ok(value)
    }

    /// Records how the run has ended, and releases the lock.
    pub(crate) async fn finish<L>(self, lock: &L, succeeded: bool) -> Result<()>
    where
        L: DistributedLock + ?Sized,
    {
        let recorded = if succeeded {
            self.record_success(lock).await
        } else {
            self.record_failure(lock, None).await;
            Ok(())
        };
        match self.guard().release().await {
            Err(lost @ Error::Lost(_)) => recorded.and(Err(lost)),
            _ => recorded,
        }
    }
}

/// A run that panics or is cancelled has no client with which to record its end.
impl Drop for JobRun {
    fn drop(&mut self) {
        self.report(Ending::Failed(None));
    }
}

/// This client could write the record before the run, so a denial may be brief.
fn is_transient(error: &Error) -> bool {
    matches!(error, Error::Unavailable(_) | Error::Permission(_))
}
