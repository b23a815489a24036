//! Helpers that the test modules share.

pub(crate) mod multi_server;
pub(crate) mod single_server;
mod time_limits;

use std::time::Duration;

use conformance_tests::servers::Redis;
use lockkit_core::{JobOutcome, LockExt, Result};
use lockkit_redis::RedisLock;

/// Runs an empty job that is due once a day.
pub(crate) async fn run_daily_job(lock: &RedisLock, key: &str) -> Result<JobOutcome<()>> {
    lock.once_per(key, Duration::from_hours(24), |_| async { Ok(()) }).await
}

/// Returns the server's keys, except the permanent record of its incarnations.
pub(crate) fn keys(server: &Redis) -> Vec<String> {
    let mut keys = server.command(&["KEYS", "*"]).unwrap().texts();
    keys.retain(|key| !key.contains("\u{fffd}servers"));
    keys
}

/// Waits until the server of `key` grants locks again, after a restart or a failover.
pub(crate) async fn outlast_grace_period(lock: &RedisLock, key: &str) {
    // A try that fails for another reason may not have reached the new server.
    for _ in 0..100 {
        let Err(error) = lock.try_acquire(key).await else { return };
        tokio::time::sleep(error.grace_period_left().unwrap_or(Duration::from_millis(100))).await;
    }
    panic!("the server of `{key}` grants no lock");
}

/// Returns the SHA-1 digest that identifies a script in `EVALSHA`.
pub(crate) fn digest(script: &str) -> &'static str {
    let digests = include_str!("../../../src/format/scripts/digests.txt").lines();
    let mut digests = digests.filter_map(|line| line.split_once(' '));
    digests.find(|(name, _)| *name == script).unwrap().1
}
