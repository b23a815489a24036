//! Acquire, wait, renew and release on the in-memory backend.

use std::sync::Arc;

use crate::common::{MS, memory_without_polling, timed};
use lockkit_core::{DistributedLock, Error, LockExt, Memory, Request};

#[tokio::test]
async fn acquire_and_release() {
    let lock: Arc<dyn DistributedLock> = Arc::new(Memory::new());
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
        let (a, b) = (memory.another_client(), memory);
        let guard = a.acquire("k").await.unwrap();
        let waiter = tokio::spawn(async move { b.acquire("k").await });
        tokio::time::sleep(MS(30)).await;
        guard.release().await.unwrap();
        let second = waiter.await.unwrap().unwrap();
        assert!(second.is_held());
    }
}

#[tokio::test]
async fn an_acquire_times_out() {
    // The timeout must end the wait by itself, not at the next poll.
    let memory = memory_without_polling();
    let _guard = memory.acquire("k").await.unwrap();
    let (result, took) = timed(memory.acquire(Request::new("k").timeout(MS(100)))).await;
    let error = result.unwrap_err();
    assert!(error.is_not_acquired(), "{error}");
    assert!(took >= MS(100) && took < MS(1500), "{took:?}");
}

#[tokio::test]
async fn a_lease_expires_only_without_renewal() {
    let memory = Memory::new();
    let renewed = memory.acquire(Request::new("a").ttl(MS(1500))).await.unwrap();
    let unrenewed = memory.acquire(Request::new("b").ttl(MS(90)).renew(false)).await.unwrap();
    let lost = unrenewed.lost().await;
    assert_eq!(lost.reason.reason(), "expired");
    tokio::time::sleep(MS(2000)).await;
    assert!(renewed.is_held());
    assert!(unrenewed.release().await.unwrap_err().is_lost());
    renewed.release().await.unwrap();
}

#[tokio::test]
async fn dropping_releases() {
    let memory = Memory::new();
    drop(memory.acquire("k").await.unwrap());
    memory.acquire(Request::new("k").timeout(MS(5000))).await.unwrap().release().await.unwrap();
    assert!(memory.close(MS(5000)).await);
    assert_eq!(memory.core().cleaning_up(), 0);
}

#[tokio::test]
async fn releasing_a_reentrant_guard_is_idempotent() {
    let memory = Memory::new();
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
        let both = (acquire(), acquire());
        tokio::time::sleep(MS(30)).await;
        rival.release().await.unwrap();
        let a = both.0.await.unwrap().unwrap();
        let b = both.1.await.unwrap().unwrap();
        assert_eq!(a.token(), b.token());
        a.release().await.unwrap();
        assert!(b.is_held());
        b.release().await.unwrap();
        assert!(memory.close(MS(5000)).await);
        assert_eq!(memory.entries(), 0);
    }
}

#[tokio::test]
async fn an_interruption_converts_to_a_loss() {
    let memory = Memory::new();
    let work = async {
        let guard = memory.acquire(Request::new("k").ttl(MS(50)).renew(false)).await?;
        guard.run(std::future::pending::<()>()).await?;
        Ok::<(), Error>(())
    };
    assert!(work.await.unwrap_err().is_lost());
}
