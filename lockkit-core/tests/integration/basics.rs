//! Acquire, wait, renew and release on the in-memory backend.

use std::sync::Arc;

use crate::common::{LIMIT, MS, timed, until_waiting, without_polling};
use lockkit_core::testing::TestLock;
use lockkit_core::{DistributedLock, Error, LockExt, Memory, Request};

#[tokio::test(start_paused = true)]
async fn acquire_and_release() {
    let lock: Arc<dyn DistributedLock> = Arc::new(TestLock::new());
    let guard = lock.acquire("order:lock:1001").await.unwrap();
    assert!(guard.is_held());
    assert!(lock.try_acquire("order:lock:1001").await.unwrap().is_none());
    guard.release().await.unwrap();
    assert!(!guard.is_held());
    assert!(matches!(guard.ensure_held(), Err(Error::NotHeld(_))));
    let again = lock.try_acquire("order:lock:1001").await.unwrap().unwrap();
    assert!(again.fence() > guard.fence());
}

#[tokio::test]
async fn a_waiter_gets_the_key_on_release() {
    for memory in [Memory::new(), Memory::fair()] {
        let a = memory.another_client();
        let b = memory;
        let guard = a.acquire("k").await.unwrap();
        let mut events = b.core().events();
        let waiter = tokio::spawn(b.acquire("k"));
        until_waiting(&mut events).await;
        guard.release().await.unwrap();
        let second = waiter.await.unwrap().unwrap();
        assert!(second.is_held());
    }
}

#[tokio::test(start_paused = true)]
async fn an_acquire_times_out() {
    // The timeout must end the wait by itself, not at the next poll.
    let memory = TestLock::with_settings(without_polling());
    let _guard = memory.acquire("k").await.unwrap();
    let (result, took) = timed(memory.acquire(Request::new("k").timeout(MS(100)))).await;
    let error = result.unwrap_err();
    assert!(error.is_not_acquired(), "{error}");
    assert_eq!(took, MS(100));
}

#[tokio::test(start_paused = true)]
async fn a_lease_expires_only_without_renewal() {
    let memory = TestLock::new();
    let renewed = memory.acquire(Request::new("a").ttl(MS(1500))).await.unwrap();
    let unrenewed = memory.acquire(Request::new("b").ttl(MS(100)).renew(false)).await.unwrap();
    let (lost, took) = timed(unrenewed.lost()).await;
    assert_eq!((lost.reason.reason(), took), ("expired", MS(90)));
    tokio::time::sleep(MS(2000)).await;
    assert!(renewed.is_held());
    assert!(unrenewed.release().await.unwrap_err().is_lost());
    renewed.release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn dropping_releases() {
    let memory = TestLock::new();
    drop(memory.acquire("k").await.unwrap());
    let (next, took) = timed(memory.acquire("k")).await;
    next.unwrap().release().await.unwrap();
    assert_eq!(took, MS(0));
    assert!(memory.close(LIMIT).await);
    assert_eq!(memory.core().cleaning_up(), 0);
}

#[tokio::test(start_paused = true)]
async fn releasing_a_reentrant_guard_is_idempotent() {
    let memory = TestLock::new();
    let request = || Request::new("k").owner("request-17");
    let first = memory.acquire(request()).await.unwrap();
    let second = memory.acquire(request()).await.unwrap();
    assert_eq!(first.fence(), second.fence());
    first.release().await.unwrap();
    first.release().await.unwrap();
    assert!(!first.is_held() && second.is_held());
    second.release().await.unwrap();
    first.release().await.unwrap();
    assert!(memory.try_acquire("k").await.unwrap().is_some());
}

#[tokio::test]
async fn a_waiter_reenters_when_its_owner_acquires_the_lock() {
    for memory in [Memory::new(), Memory::fair()] {
        let memory = Arc::new(memory);
        let rival = memory.acquire("k").await.unwrap();
        let acquire = || {
            let memory = Arc::clone(&memory);
            tokio::spawn(async move { memory.acquire(Request::new("k").owner("me")).await })
        };
        let mut events = memory.core().events();
        let both = (acquire(), acquire());
        until_waiting(&mut events).await;
        until_waiting(&mut events).await;
        rival.release().await.unwrap();
        let a = both.0.await.unwrap().unwrap();
        let b = both.1.await.unwrap().unwrap();
        assert_eq!(a.token(), b.token());
        a.release().await.unwrap();
        assert!(b.is_held());
        b.release().await.unwrap();
        assert!(memory.close(LIMIT).await);
        assert_eq!(memory.entries(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn an_interruption_converts_to_a_loss() {
    let memory = TestLock::new();
    let work = async {
        let guard = memory.acquire(Request::new("k").ttl(MS(50)).renew(false)).await?;
        guard.run(std::future::pending::<()>()).await?;
        Ok::<(), Error>(())
    };
    assert!(work.await.unwrap_err().is_lost());
}

#[test]
fn a_client_can_be_used_across_catch_unwind() {
    let lock = Memory::new();
    let name = std::panic::catch_unwind(|| lock.core().capabilities().name);
    assert_eq!(name.unwrap(), "memory");
}
