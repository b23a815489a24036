//! The grace period after a restart or a failover.

mod failovers;
mod restarts;

use std::time::Duration;

use lockkit_core::{Error, Guard, LockExt, LossReason, Request};
use lockkit_redis::RedisLock;

use crate::helpers::multi_server::TEST_TIMEOUT;

/// No renewal is due during a test, so only a verification can reveal a loss.
const LONG_TTL: Duration = Duration::from_hours(1);

/// Makes the period outlast the test.
const LONG_PERIOD: &str = "grace_period=1h";

fn request(key: &str) -> Request {
    Request::new(key).ttl(LONG_TTL).timeout(TEST_TIMEOUT)
}

async fn hold(lock: &RedisLock, key: &str) -> Guard {
    lock.acquire(request(key)).await.unwrap()
}

/// Checks that `rival` gets the key of `holder`, but only after that has reported its loss.
async fn assert_granted_after_loss(holder: &Guard, rival: &RedisLock) {
    let second = hold(rival, holder.key().as_str()).await;
    assert!(!holder.is_held(), "two holders: {holder:?} and {second:?}");
    assert!(matches!(holder.lost().await.reason, LossReason::Gone));
}

/// Tries `key` until the server responds. Returns the error if that is about a grace period.
async fn grace_error(lock: &RedisLock, key: &str) -> Option<Error> {
    let responded = async {
        loop {
            match lock.try_acquire(key).await {
                Ok(_) => return None,
                Err(error) if error.grace_period_left().is_some() => return Some(error),
                Err(error) => assert!(error.is_retryable(), "{error}"),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, responded).await.expect("the server did not respond")
}
