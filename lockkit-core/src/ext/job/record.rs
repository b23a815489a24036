//! The record of a job in the store.
//!
//! It consists of watermarks, which a delayed write cannot lower. Only `success` and `origin` decide
//! whether a job is due. The others explain what holds the key, and what happened.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::attempt::{Attempt, Progress};
use super::names::{Name, PREFIXES, RecordNames, details_prefix, schedules_prefix};
use super::selection::{Handled, Selection};
use crate::LockExt;
use crate::api::{Administrator, Core, DistributedLock};
use crate::types::{Error, Key, Result};
use crate::util::Backoff;

/// The last millisecond of the year 9999. Later times cannot be formatted.
pub(super) const MAX_MILLIS: u64 = 253_402_300_799_999;

/// The value of [`Record::started`] before the first run on a schedule.
pub(super) const NONE_STARTED: u64 = 1;

/// The values of a job's watermarks. Times are Unix milliseconds, and zero if they are missing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Record {
    /// The start of the last successful run, or its occurrence.
    pub(super) success: u64,
    /// The time from which periods or occurrences count.
    pub(super) origin: u64,
    /// The latest occurrence whose run has started.
    pub(super) started: u64,
    pub(super) handled: Option<Handled>,
    /// Missing in the records that releases before 0.1.3 have stored.
    pub(super) attempt: Option<Attempt>,
    pub(super) selection: Option<Selection>,
}

impl Record {
    /// The names of a record's watermarks. A run writes them in the reverse order, so each value
    /// implies those that are read after it.
    pub(super) fn watermarks(names: &RecordNames) -> Vec<Key> {
        let mut all = vec![names.success.clone()];
        all.extend(names.started.clone());
        all.extend(names.handled.clone());
        all.extend([&names.selection, &names.attempt, &names.origin].map(Key::clone));
        all
    }

    /// Takes the values of [`watermarks`](Self::watermarks) from the start of `values`.
    pub(super) fn take(names: &RecordNames, values: &mut impl Iterator<Item = u64>) -> Self {
        let mut next = || values.next().unwrap_or(0);
        let mut record = Self { success: next(), ..Self::default() };
        if names.started.is_some() {
            record.started = next();
        }
        if names.handled.is_some() {
            record.handled = Handled::decode(next());
        }
        record.selection = Selection::decode(next());
        record.attempt = Attempt::decode(next());
        record.origin = next();
        record
    }

    pub(super) async fn read<L>(lock: &L, names: &RecordNames) -> Result<Self>
    where
        L: DistributedLock + ?Sized,
    {
        let values = lock.administer().watermarks(&Self::watermarks(names)).await?;
        Ok(Self::take(names, &mut values.into_iter()))
    }

    /// Whether the last attempt has recorded no end, so that it is running or has crashed.
    pub(super) fn has_open_attempt(&self) -> bool {
        matches!(self.attempt, Some(Attempt { progress: Progress::Started(_), .. }))
    }

    pub(super) fn last_success(&self) -> Option<SystemTime> {
        (self.success != 0).then(|| to_time(self.success))
    }

    /// The latest time that a run has recorded.
    pub(super) fn newest(&self) -> u64 {
        let attempt = self.attempt.map_or(0, |attempt| attempt.start);
        self.success.max(self.started).max(attempt)
    }
}

/// Repeats a read or write of the record after transient errors, for up to `limit`. Like a renewal,
/// a slow request may use all of that time.
pub(super) async fn retry<'a, T, F: Future<Output = Result<T>>>(
    lock: &'a (impl DistributedLock + ?Sized),
    limit: Duration,
    is_transient: impl Fn(&Error) -> bool,
    request: impl Fn(Administrator<'a>) -> F,
) -> Result<T> {
    let core = lock.core();
    let scheduler = core.scheduler();
    let (min, max) = core.settings().poll;
    let mut backoff = Backoff::between(min, max);
    let give_up_at = scheduler.now() + limit;
    loop {
        let deadline = core.deadline(give_up_at.since(scheduler.now()));
        match request(lock.administer().until(deadline)).await {
            Err(error) if is_transient(&error) && scheduler.now() < give_up_at => {}
            result => return result,
        }
        scheduler.sleep_until(scheduler.now() + backoff.next_delay()).await;
    }
}

/// The wall clock of `core`, as a value of a record.
pub(super) fn now(core: &Core) -> u64 {
    to_millis(core.scheduler().system_time())
}

/// Converts to a value of a record. It is never zero, which stands for a missing watermark.
fn to_millis(time: SystemTime) -> u64 {
    let millis = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    u64::try_from(millis).unwrap_or(MAX_MILLIS).clamp(1, MAX_MILLIS)
}

pub(super) fn to_time(millis: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(millis.min(MAX_MILLIS))
}

/// See [`LockExt::last_success`](crate::LockExt::last_success).
pub(crate) async fn last_success<L>(lock: &L, key: &Key) -> Result<Option<SystemTime>>
where
    L: DistributedLock + ?Sized,
{
    let Ok(names) = RecordNames::new(key) else { return Ok(None) };
    let millis = lock.administer().watermark(&names.success).await?;
    Ok((millis != 0).then(|| to_time(millis)))
}

/// See [`LockExt::forget_job`](crate::LockExt::forget_job).
pub(crate) async fn forget<L: DistributedLock + ?Sized>(lock: &L, key: &Key) -> Result<bool> {
    let Ok(names) = RecordNames::new(key) else { return Ok(false) };
    let names = names.with_started();
    let mut existed = false;
    // Schedules go first: without the success, their latest occurrence would be due again.
    if let Some(started) = &names.started
        && lock.administer().watermark(started).await? != 0
    {
        for name in lock.administer().list_watermarks(&schedules_prefix(key)).await? {
            // Other names belong to keys that start with this one.
            if Name::parse(&name) == Some(Name::Schedule(key.as_str())) {
                lock.administer().remove_watermark(&name).await?;
            }
        }
        for name in lock.administer().list_watermarks(&details_prefix(key)).await? {
            if matches!(Name::parse(&name), Some(Name::Detail { .. })) {
                lock.administer().remove_watermark(&name).await?;
            }
        }
        existed = lock.administer().remove_watermark(started).await?;
    }
    // These only describe a job, so they do not prove that it exists.
    lock.administer().remove_watermark(&names.retry).await?;
    lock.administer().remove_watermark(&names.attempt).await?;
    lock.administer().remove_watermark(&names.selection).await?;
    existed |= lock.administer().remove_watermark(&names.success).await?;
    Ok(lock.administer().remove_watermark(&names.origin).await? || existed)
}

/// Copies the records of all jobs to another store, where they replace only older ones. A store
/// without watermarks has none.
///
/// # Errors
/// Any error of [`Administrator::list_watermarks`](crate::Administrator::list_watermarks) or [`Administrator::raise_watermark`](crate::Administrator::raise_watermark).
///
/// # Cancel safety
/// If cancelled, only some records may have been copied. It is safe to repeat.
pub async fn copy_job_records(from: &dyn DistributedLock, to: &dyn DistributedLock) -> Result<()> {
    if let Err(Error::Unsupported(_)) = from.administer().watermark(PREFIXES[0]).await {
        return Ok(());
    }
    for prefix in PREFIXES {
        for name in from.administer().list_watermarks(prefix).await? {
            to.administer()
                .raise_watermark(&name, from.administer().watermark(&name).await?)
                .await?;
        }
    }
    Ok(())
}
