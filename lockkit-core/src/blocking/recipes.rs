//! The blocking recipes. The caller's closures run on its own thread.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::{Guard, Lock, driver};
use crate::api::Interrupted;
use crate::ext::job::JobRun;
use crate::ext::lead::Campaign;
use crate::ext::single_flight::{Flight, Next, locked_only};
use crate::ext::{FillOptions, JobOutcome, JobStatus, LockExt};
#[cfg(feature = "schedule")]
use crate::ext::{Occurrence, Schedule};
use crate::types::{Error, Key, Request, Result};

impl Lock {
    /// Runs `work` while holding a lock, then releases the lock, even if `work` panics.
    ///
    /// # Errors
    /// Same as [`LockExt::with`], except that a loss does not interrupt `work` and is reported
    /// after it returns.
    pub fn with<T>(
        &self,
        request: impl Into<Request>,
        work: impl FnOnce(&Guard) -> T,
    ) -> Result<T> {
        self.acquire(request)?.with(work)
    }

    /// Like [`with`](Self::with), but a loss does not discard the output of `work`.
    ///
    /// # Errors
    /// Same as [`LockExt::with_outcome`].
    pub fn with_outcome<T>(
        &self,
        request: impl Into<Request>,
        work: impl FnOnce(&Guard) -> T,
    ) -> Result<Result<T, Interrupted<T>>> {
        Ok(self.acquire(request)?.with_outcome(work))
    }

    /// Runs `job` unless the latest occurrence of `schedule` has succeeded. See
    /// [`LockExt::on_schedule`].
    ///
    /// # Errors
    /// Same as [`LockExt::on_schedule`], except that a loss does not interrupt `job` and is reported
    /// after it returns.
    #[cfg(feature = "schedule")]
    pub fn on_schedule<T, E: From<Error>>(
        &self,
        request: impl Into<Request>,
        schedule: &Schedule,
        job: impl FnOnce(&Guard, SystemTime) -> Result<T, E>,
    ) -> Result<Occurrence<T>, E> {
        let request = request.into();
        let schedule = schedule.clone();
        let occurrence = self.wait(move |lock| async move {
            JobRun::begin_occurrence(&*lock, request, &schedule).await
        })??;
        let scheduled_at = occurrence.scheduled_at;
        occurrence.try_map(|run| self.complete(run, |guard| job(guard, scheduled_at)))
    }

    /// Runs `job` unless it has already succeeded in the current period or is running elsewhere. See
    /// [`LockExt::once_per`].
    ///
    /// # Errors
    /// Same as [`LockExt::once_per`], except that a loss does not interrupt `job` and is reported
    /// after it returns.
    pub fn once_per<T, E: From<Error>>(
        &self,
        request: impl Into<Request>,
        period: Duration,
        job: impl FnOnce(&Guard) -> Result<T, E>,
    ) -> Result<JobOutcome<T>, E> {
        let request = request.into();
        let outcome =
            self.wait(move |lock| async move { JobRun::begin(&*lock, request, period).await })??;
        match outcome.into_ran() {
            Ok(run) => self.complete(run, job).map(JobOutcome::Ran),
            Err(skipped) => Ok(skipped),
        }
    }

    fn complete<T, E: From<Error>>(
        &self,
        run: JobRun,
        job: impl FnOnce(&Guard) -> Result<T, E>,
    ) -> Result<T, E> {
        let result = job(&Guard(Arc::clone(run.guard())));
        let succeeded = result.is_ok();
        let finished = self.wait(move |lock| async move { run.finish(&*lock, succeeded).await });
        let value = result?;
        finished??;
        Ok(value)
    }

    /// Returns when the last successful run of a job started. See [`LockExt::last_success`].
    ///
    /// # Errors
    /// Same as [`LockExt::last_success`].
    pub fn last_success(&self, key: impl AsRef<str>) -> Result<Option<SystemTime>> {
        let key = Key::new(key)?;
        self.wait(move |lock| async move { lock.last_success(key).await })?
    }

    /// Lists the jobs whose keys start with `prefix`. See [`LockExt::jobs`].
    ///
    /// # Errors
    /// Same as [`LockExt::jobs`].
    pub fn jobs(&self, prefix: &str) -> Result<Vec<JobStatus>> {
        let prefix = prefix.to_owned();
        self.wait(move |lock| async move { lock.jobs(&prefix).await })?
    }

    /// Deletes the record of a job. See [`LockExt::forget_job`].
    ///
    /// # Errors
    /// Same as [`LockExt::forget_job`].
    pub fn forget_job(&self, key: impl AsRef<str>) -> Result<bool> {
        let key = Key::new(key)?;
        self.wait(move |lock| async move { lock.forget_job(key).await })?
    }

    /// Returns a cached value, which one caller among all processes fills if it is missing. See
    /// [`LockExt::single_flight`].
    ///
    /// # Errors
    /// Same as [`LockExt::single_flight`], except that a loss does not interrupt `fill` and is
    /// reported after it returns.
    pub fn single_flight<T, E: From<Error>>(
        &self,
        request: impl Into<Request>,
        lookup: impl FnMut() -> Result<Option<T>, E>,
        fill: impl FnOnce(&Guard) -> Result<T, E>,
    ) -> Result<T, E> {
        self.single_flight_with(request, FillOptions::default(), lookup, |guard| {
            fill(locked_only(guard)?)
        })
    }

    /// Like [`single_flight`](Self::single_flight), with `options` for failures.
    ///
    /// # Errors
    /// Same as [`LockExt::single_flight_with`], except that a loss does not interrupt `fill`.
    pub fn single_flight_with<T, E: From<Error>>(
        &self,
        request: impl Into<Request>,
        options: FillOptions,
        mut lookup: impl FnMut() -> Result<Option<T>, E>,
        fill: impl FnOnce(Option<&Guard>) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut flight = Flight::join(self.0.core(), request.into(), options)?;
        let guard = loop {
            if let Some(value) = lookup()? {
                return Ok(flight.share(value));
            }
            let next;
            (next, flight) =
                self.wait(move |lock| async move { (flight.wait(&*lock).await, flight) })?;
            match next? {
                Next::LookUp => {}
                Next::Fill(guard) => break Guard::new(guard),
                Next::FillWithoutLock => return flight.end_fill(fill(None)),
            }
        };
        // The previous holder may have filled the entry.
        guard.with(|guard| match lookup()? {
            Some(value) => Ok(flight.share(value)),
            None => flight.end_fill(fill(Some(guard))),
        })?
    }

    /// Takes part in a leader election and calls `work` each time this instance becomes the leader.
    /// The guard's fencing token is the term number. See [`LockExt::lead`].
    ///
    /// `work` cannot be cancelled when leadership is lost. It must check
    /// [`is_held`](crate::Guard::is_held) regularly and return when that is `false`. This instance
    /// then campaigns again.
    ///
    /// ```
    /// # use lockkit_core as lockkit;
    /// # use std::sync::Arc;
    /// # use lockkit::{Memory, Request, blocking::Lock};
    /// # let lock = Lock::new(Arc::new(Memory::new()));
    /// # let mut jobs = 3;
    /// # let mut next_job = || { jobs -= 1; (jobs > 0).then_some(jobs) };
    /// let candidate = Request::new("scheduler:lock:leader").label("node-3");
    /// lock.lead(candidate, |term| {
    ///     while term.is_held() {
    ///         let Some(job) = next_job() else { return }; // resigns
    ///         println!("job {job} of term {:?}", term.fence());
    ///     }
    /// })?;
    /// # Ok::<(), lockkit::Error>(())
    /// ```
    ///
    /// # Errors
    /// Same as [`LockExt::lead`].
    pub fn lead<T>(
        &self,
        request: impl Into<Request>,
        mut work: impl FnMut(&Guard) -> T,
    ) -> Result<T> {
        let mut campaign = Campaign::new(self.0.core(), request.into())?;
        loop {
            let term = match self.acquire(campaign.request()) {
                Ok(term) => term,
                Err(error) => {
                    driver::wait(campaign.retry_after(error)?)?;
                    continue;
                }
            };
            let started = campaign.now();
            match term.with(&mut work) {
                Err(Error::Lost(_)) => {}
                ended => return ended,
            }
            driver::wait(campaign.back_off(started))?;
        }
    }
}
