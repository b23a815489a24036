//! Every fencing token that an application sees includes the client's `fence_offset`.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use conformance_tests::eventually;
use lockkit_core::fencing::FenceCheck;
use lockkit_core::url::ConnectUrl;
use lockkit_core::{
    DistributedLock, Error, EventKind, Guard, Key, LockExt, Memory, Request, blocking,
};

use crate::common::{LIMIT, MS};

const OFFSET: u64 = 1_000_000;

/// Returns a client with the offset, and one of the same store that sees the stored tokens.
fn clients(store: &str) -> (Memory, Memory) {
    let open = |url: String| Memory::from_url(&ConnectUrl::parse(&url).unwrap()).unwrap();
    (open(format!("memory:{store}?fence_offset={OFFSET}")), open(format!("memory:{store}")))
}

async fn assert_offset(guard: &Guard, plain: &Memory, path: &str) {
    let stored = plain.inspect(guard.key()).await.unwrap().unwrap().fence.unwrap();
    assert_eq!(guard.fence(), Some(stored + OFFSET), "the wrong offset after {path}");
}

#[tokio::test]
async fn every_kind_of_grant_has_it() {
    let (lock, plain) = clients("offset-grants");
    let owned = || Request::new("owned").owner("me");
    let guards = [
        ("an acquire", lock.acquire("acquire").await.unwrap()),
        ("a try", lock.try_acquire("try").await.unwrap().unwrap()),
        ("a shared acquire", lock.shared("shared").await.unwrap()),
        ("a permit", lock.permit("permit", NonZeroU32::MIN).await.unwrap()),
        ("a pool", lock.any(["try", "pool"]).await.unwrap()),
        ("an owner's acquire", lock.acquire(owned()).await.unwrap()),
        ("a re-entry", lock.acquire(owned()).await.unwrap()),
    ];
    for (path, guard) in &guards {
        assert_offset(guard, &plain, path).await;
        guard.extend().await.unwrap();
        assert_offset(guard, &plain, "a renewal").await;
    }
    for guard in &lock.all(["first", "second"]).await.unwrap() {
        assert_offset(guard, &plain, "an acquire of several keys").await;
    }

    let predecessor = plain.acquire("awaited").await.unwrap();
    let waiter = tokio::spawn(lock.acquire("awaited"));
    eventually(LIMIT, "the caller waits", || lock.core().waiting() == 1).await;
    predecessor.release().await.unwrap();
    assert_offset(&waiter.await.unwrap().unwrap(), &plain, "a wait").await;
}

#[tokio::test]
async fn a_resumed_guard_has_it_once() {
    let (lock, plain) = clients("offset-resume");
    let ticket = lock.acquire("k").await.unwrap().detach().await.unwrap();
    let resumed = lock.another_client().resume(&ticket).await.unwrap();
    assert_offset(&resumed, &plain, "a resume").await;

    let ticket = resumed.detach().await.unwrap();
    let resumed = lock.resume_with_ttl(&ticket, Duration::from_secs(60)).await.unwrap();
    assert_offset(&resumed, &plain, "a second resume").await;
}

#[tokio::test]
async fn every_report_of_a_holder_has_it() {
    let (lock, plain) = clients("offset-reports");
    let key = Key::new("k").unwrap();
    let mut events = lock.core().events();
    let guard = lock.acquire("k").await.unwrap();
    assert_offset(&guard, &plain, "an acquire").await;

    let event = loop {
        if let EventKind::Acquired { fence, .. } = events.recv().await.unwrap().kind {
            break fence;
        }
    };
    let refused = lock.another_client().acquire(Request::new("k").timeout(MS(200))).await;
    let Err(Error::NotAcquired(refusal)) = refused else { panic!("not busy: {refused:?}") };
    let reports = [
        ("an event", event),
        ("a fencing check", Some(FenceCheck::new(&guard).unwrap().token().unsigned_abs())),
        ("a refusal", refusal.holder.unwrap().fence),
        ("an inspection", lock.inspect(&key).await.unwrap().unwrap().fence),
        ("an observer", lock.observe(key).next().await.unwrap().unwrap().fence),
    ];
    for (path, fence) in reports {
        assert_eq!(fence, guard.fence(), "the wrong offset in {path}");
    }
}

#[test]
fn the_blocking_api_has_it() {
    let (lock, _) = clients("offset-blocking");
    let lock = blocking::Lock::new(Arc::new(lock));
    let guard = lock.acquire("k").unwrap();
    let fence = guard.fence();
    assert!(fence > Some(OFFSET), "the wrong offset after an acquire: {fence:?}");

    let resumed = lock.resume(&guard.detach().unwrap()).unwrap();
    assert_eq!(resumed.fence(), fence, "the wrong offset after a resume");
}
