//! The record of a job in the store.
//!
//! **Frozen.** It consists of two watermarks in Unix milliseconds: `job@KEY` is the job's first
//! attempt, and `job:KEY` the start of its last successful run. A delayed write cannot lower them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::api::DistributedLock;
use crate::types::{Error, Key, Result};

const ORIGIN_PREFIX: &str = "job@";
const SUCCESS_PREFIX: &str = "job:";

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
        let name = |prefix: &str| {
            Key::new([prefix, key.as_str()].concat()).map_err(|_| {
                let (length, max) = (key.as_str().len(), Key::MAX_BYTES - prefix.len());
                Error::configuration(format!(
                    "the job's key has {length} bytes; at most {max} are allowed"
                ))
            })
        };
        Ok(Self { origin: name(ORIGIN_PREFIX)?, success: name(SUCCESS_PREFIX)? })
    }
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
    Ok(lock.remove_watermark(&names.success).await? | lock.remove_watermark(&names.origin).await?)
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
    for prefix in [ORIGIN_PREFIX, SUCCESS_PREFIX] {
        for name in from.list_watermarks(prefix).await? {
            to.raise_watermark(&name, from.watermark(&name).await?).await?;
        }
    }
    Ok(())
}
