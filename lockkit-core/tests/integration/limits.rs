//! Oversized input is refused before any request, and calls within the limits keep their timeouts.

use std::time::Duration;

use lockkit_core::testing::TestLock;
use lockkit_core::{DistributedLock, Error, JobOutcome, LockExt, Memory, Owner, Request, Result};

const MAX_KEYS_OF_ALL: usize = 10_000;

fn endless_keys() -> impl Iterator<Item = String> {
    (0_u64..).map(|n| n.to_string())
}

#[track_caller]
fn assert_refused<T>(result: Result<T>, limit: usize) {
    let Err(error @ Error::Configuration(_)) = result else { panic!("not a configuration error") };
    assert!(error.to_string().contains(&limit.to_string()), "{error}");
}

#[tokio::test(start_paused = true)]
async fn an_oversized_label_or_owner_is_refused_by_every_call() {
    let lock = TestLock::new();
    let request = || Request::new("k");
    let longest =
        request().label("x".repeat(Request::MAX_LABEL_BYTES)).owner("x".repeat(Owner::MAX_BYTES));
    lock.acquire(longest).await.unwrap().release().await.unwrap();
    let owner = "x".repeat(Owner::MAX_BYTES + 1);
    assert_refused(lock.acquire(request().owner(owner)).await, Owner::MAX_BYTES);

    let limit = Request::MAX_LABEL_BYTES;
    let oversized = || request().label("é".repeat(limit / 2) + "x");
    let day = Duration::from_hours(24);
    let work = |_| async { Ok::<_, Error>(()) };
    assert_refused(lock.acquire(oversized()).await, limit);
    assert_refused(lock.try_acquire(oversized()).await, limit);
    assert_refused(lock.all([Request::new("a"), oversized()]).await, limit);
    assert_refused(lock.any([Request::new("a"), oversized()]).await, limit);
    assert_refused(lock.lead(oversized(), work).await, limit);
    // Neither of these would need the lock.
    assert_eq!(lock.once_per(request(), day, work).await.unwrap(), JobOutcome::Ran(()));
    assert_refused(lock.once_per(oversized(), day, work).await, limit);
    assert_refused(lock.single_flight(oversized(), || async { Ok(Some(())) }, work).await, limit);
}

#[tokio::test]
async fn an_endless_list_of_keys_is_refused() {
    let lock = Memory::new();
    assert_refused(lock.all(endless_keys()).await, MAX_KEYS_OF_ALL);
    assert_refused(lock.any(endless_keys()).await, 1024);
    let guards = lock.all(
        endless_keys()
            .take(MAX_KEYS_OF_ALL)
            .map(|key| Request::new(key).ttl(Duration::from_hours(1)).wait_forever()),
    );
    assert_eq!(guards.await.unwrap().iter().count(), MAX_KEYS_OF_ALL);
}

#[cfg(feature = "blocking")]
#[test]
fn the_blocking_api_refuses_an_endless_list_of_keys() {
    let lock = lockkit_core::blocking::Lock::new(std::sync::Arc::new(Memory::new()));
    assert_refused(lock.all(endless_keys()), MAX_KEYS_OF_ALL);
    assert_refused(lock.any(endless_keys()), 1024);
}

#[tokio::test]
async fn all_ends_at_its_timeout_even_if_every_key_is_granted_at_once() {
    let lock = Memory::new();
    let request = |key| Request::new(key).timeout(Duration::from_micros(100));
    let error = lock.all(endless_keys().take(2000).map(request)).await.unwrap_err();
    assert!(error.is_not_acquired() && !error.is_busy(), "{error}");
    assert!(lock.close(Duration::from_secs(30)).await);
    assert!(lock.list("", None).await.unwrap().keys.is_empty());
}
