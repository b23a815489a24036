//! A workload in which one client holds each lock while another waits for it.

use conformance_tests::eventually;
use lockkit_core::{DistributedLock, LockExt, Request};
use lockkit_redis::RedisLock;

use crate::helpers::single_server::*;

/// How many keys are contended at a time.
const CONCURRENCY: usize = 32;

/// Runs one handover per name: `holder` acquires the lock, `rival` waits with the paired request,
/// and both release in turn.
pub(crate) async fn contend(
    holder: &RedisLock,
    rival: &RedisLock,
    pairs: impl Iterator<Item = (String, Request)>,
) {
    let mut pairs = pairs.peekable();
    while pairs.peek().is_some() {
        let mut guards = Vec::new();
        let mut waiters = Vec::new();
        for (name, request) in pairs.by_ref().take(CONCURRENCY) {
            guards.push(must_acquire(holder, long_lived(&name)).await);
            waiters.push((name, tokio::spawn(rival.acquire(request))));
        }
        if rival.core().capabilities().fair {
            for (name, _) in &waiters {
                wait_for_waiters(rival, name, 1).await;
            }
        } else {
            eventually(TEST_TIMEOUT, "all waiters are queued", || {
                rival.core().waiting() == waiters.len()
            })
            .await;
        }
        for guard in guards {
            guard.release().await.unwrap();
        }
        for (name, waiter) in waiters {
            let next = within(TEST_TIMEOUT, &name, waiter).await.unwrap().unwrap();
            next.release().await.unwrap();
        }
    }
}
