//! Helpers that the test modules share.

pub(crate) mod multi_server;
pub(crate) mod single_server;
mod time_limits;

use std::time::Duration;

use lockkit_core::{JobOutcome, LockExt, Result};
use lockkit_redis::RedisLock;

/// Runs an empty job that is due once a day.
pub(crate) async fn run_daily_job(lock: &RedisLock, key: &str) -> Result<JobOutcome<()>> {
    lock.once_per(key, Duration::from_secs(86_400), |_| async { Ok(()) }).await
}

/// Returns the SHA-1 digest that identifies a script in `EVALSHA`.
pub(crate) fn digest(script: &str) -> &'static str {
    let digests = include_str!("../../../src/format/scripts/digests.txt").lines();
    let mut digests = digests.filter_map(|line| line.split_once(' '));
    digests.find(|(name, _)| *name == script).unwrap().1
}
