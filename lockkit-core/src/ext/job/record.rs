//! The record of a job in the store.
//!
//! **Frozen.** It consists of two watermarks in Unix milliseconds: `job@KEY` is the job's first
//! attempt, and `job:KEY` the start of its last successful run. A delayed write cannot lower them.
//!
//! A run on a schedule counts as having started at its occurrence. In place of `job@KEY`, each
//! schedule has `job+KEY@ID`, the time from which its occurrences count. `job+KEY@` is the
//! latest occurrence whose run has started, or 1 if none has. Jobs without it have no schedules.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::api::DistributedLock;
use crate::types::{Error, Key, Result};

const ORIGIN_PREFIX: &str = "job@";
const SUCCESS_PREFIX: &str = "job:";
const SCHEDULE_PREFIX: &str = "job+";

/// The number of hexadecimal digits in the ID of a schedule.
const ID_DIGITS: usize = 16;

/// The last millisecond of the year 9999. Later times cannot be formatted.
const MAX_MILLIS: u64 = 253_402_300_799_999;

/// The names of a job's watermarks.
#[derive(Debug, Clone)]
pub(super) struct RecordNames {
    pub(super) origin: Key,
    pub(super) success: Key,
}

impl RecordNames {
    pub(super) fn new(key: &Key) -> Result<Self> {
        Self::with_origin(key, &[ORIGIN_PREFIX, key.as_str()].concat())
    }

    #[cfg(feature = "schedule")]
    pub(super) fn for_schedule(key: &Key, id: u64) -> Result<Self> {
        Self::with_origin(key, &format!("{}{id:0ID_DIGITS$x}", schedules_prefix(key)))
    }

    fn with_origin(key: &Key, origin: &str) -> Result<Self> {
        let origin = Key::new(origin).map_err(|_| {
            let length = key.as_str().len();
            let max = Key::MAX_BYTES - (origin.len() - length);
            Error::configuration(format!(
                "the job's key has {length} bytes; at most {max} are allowed"
            ))
        })?;
        Ok(Self { origin, success: Key::new([SUCCESS_PREFIX, key.as_str()].concat())? })
    }
}

pub(super) fn schedules_prefix(key: &Key) -> String {
    [SCHEDULE_PREFIX, key.as_str(), "@"].concat()
}

/// The error for a record that is so far in the future that it would silently disable the job.
pub(super) fn future_record_error(key: &Key, recorded: u64, now: u64) -> Error {
    let [recorded, now] = [recorded, now].map(|t| humantime::format_rfc3339_seconds(to_time(t)));
    Error::configuration(format!(
        "the job `{key}` is recorded at {recorded}, but this machine's clock reads {now}; correct the \
         wrong clock, and if it wrote the record, remove that with `lockkit forget` or `forget_job`"
    ))
}

/// Converts to a value of a record. It is never zero, which stands for a missing watermark.
pub(super) fn to_millis(time: SystemTime) -> u64 {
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
    let millis = lock.watermark(&names.success).await?;
    Ok((millis != 0).then(|| to_time(millis)))
}

/// See [`LockExt::forget_job`](crate::LockExt::forget_job).
pub(crate) async fn forget<L: DistributedLock + ?Sized>(lock: &L, key: &Key) -> Result<bool> {
    let Ok(names) = RecordNames::new(key) else { return Ok(false) };
    let mut existed = false;
    // Schedules go first: without the success, their latest occurrence would be due again.
    if let Ok(prefix) = Key::new(schedules_prefix(key))
        && lock.watermark(&prefix).await? != 0
    {
        // Longer names belong to keys that start with this one.
        let is_own = |name: &&Key| {
            name.as_str().len() == prefix.as_str().len() + ID_DIGITS
                && !name.as_str().ends_with('@')
        };
        for name in lock.list_watermarks(prefix.as_str()).await?.iter().filter(is_own) {
            lock.remove_watermark(name).await?;
        }
        existed = lock.remove_watermark(&prefix).await?;
    }
    existed |= lock.remove_watermark(&names.success).await?;
    Ok(lock.remove_watermark(&names.origin).await? || existed)
}

/// Copies the records of all jobs to another store, where they replace only older ones. A store
/// without watermarks has none.
///
/// # Errors
/// Any error of [`DistributedLock::list_watermarks`] or [`DistributedLock::raise_watermark`].
///
/// # Cancel safety
/// If cancelled, only some records may have been copied. It is safe to repeat.
pub async fn copy_job_records(from: &dyn DistributedLock, to: &dyn DistributedLock) -> Result<()> {
    if let Err(Error::Unsupported(_)) = from.watermark(&Key::new(SUCCESS_PREFIX)?).await {
        return Ok(());
    }
    for prefix in [ORIGIN_PREFIX, SUCCESS_PREFIX, SCHEDULE_PREFIX] {
        for name in from.list_watermarks(prefix).await? {
            to.raise_watermark(&name, from.watermark(&name).await?).await?;
        }
    }
    Ok(())
}
