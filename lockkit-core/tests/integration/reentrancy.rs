//! Re-entrancy under contention.

use std::time::Duration;

use lockkit_core::testing::{Fault, Op};
use lockkit_core::{Core, DistributedLock, Error, LockExt, Memory, Request, Settings, Stage};

use crate::common::{MS, eventually, fixture, poll_up_to};

/// A re-entry offered to a future that is never polled again must not keep the lock held.
#[tokio::test]
async fn an_uncollected_reentry_is_released() {
    let memory = Memory::new();
    let request = || Request::new("k").owner("o").ttl(MS(900)).wait_forever();
    let rival = memory.acquire("k").await.unwrap();
    let entering = poll_up_to(memory.acquire(request()), 1).await.unwrap_err();
    let kept = poll_up_to(memory.acquire(request()), 1).await.unwrap_err();
    rival.release().await.unwrap();
    let guard = entering.await.unwrap();
    guard.release().await.unwrap();
    // `kept` was offered either a re-entry or the lock itself, and never collects it.
    let other = memory.another_client();
    let next = other.acquire(Request::new("k").timeout(Duration::from_secs(10))).await;
    next.expect("the uncollected guard should be released").release().await.unwrap();
    drop(kept);
}

#[tokio::test]
async fn concurrent_grants_to_one_owner_are_merged() {
    let fixture = fixture();
    let request = || Request::new("k").owner("o").shared();
    fixture.faulty.every(Op::Attempt(Stage::First), Fault::Delay(MS(20)));
    let (a, b) = tokio::join!(fixture.faulty.acquire(request()), fixture.faulty.acquire(request()));
    let (first, second) = (a.unwrap(), b.unwrap());
    assert_eq!(first.token(), second.token());
    second.release().await.unwrap();
    assert!(first.is_held());
    let again = fixture.faulty.acquire(request()).await.unwrap();
    assert_eq!(again.token(), first.token());
    let exclusive = fixture.faulty.acquire(Request::new("k").owner("o")).await;
    assert!(
        matches!(exclusive, Err(Error::Configuration(_))),
        "an upgrade would deadlock and must fail"
    );
}

/// With stored re-entrancy, the local waiters may be waiting for this owner, so queueing could
/// deadlock.
#[tokio::test]
async fn an_owner_tries_the_store_before_queueing() {
    let (fixture, owners) = (fixture(), Memory::new());
    let mut capabilities = fixture.other.core().capabilities().clone();
    capabilities.stored_reentrancy = true;
    let minute = Duration::from_secs(60);
    let mut settings = Settings::default();
    settings.poll = (minute, minute);
    let core = Core::new(capabilities, settings);
    let _holder = fixture.other.acquire("k").await.unwrap();
    let rival = tokio::spawn(core.acquire(Request::new("k"), |claim| fixture.other.contend(claim)));
    eventually("the rival is queued", || core.waiting() == 1).await;
    for timeout in [MS(0), MS(1500), MS(0), MS(1500)] {
        // A separate, empty store simulates a re-entry, which is always granted.
        let request = Request::new("k").owner("o").timeout(timeout);
        let guard = core
            .acquire(request, |claim| owners.contend(claim))
            .await
            .expect("the owner should re-enter");
        guard.release().await.unwrap();
    }
    rival.abort();
}

/// The owner's next attempt would reach the store before the attempt of the first waiter.
#[tokio::test]
async fn an_owner_that_reacquires_does_not_starve_waiters() {
    let fixture = fixture();
    let mut capabilities = fixture.other.core().capabilities().clone();
    capabilities.stored_reentrancy = true;
    let core = Core::new(capabilities, Settings::default());
    let acquire = |request| core.acquire(request, |claim| fixture.faulty.contend(claim));
    let owner = || Request::new("k").owner("o").timeout(MS(5000));
    let mut guard = acquire(owner()).await.unwrap();
    let mut rival = tokio::spawn(acquire(Request::new("k").wait_forever()));
    eventually("the rival is queued", || core.waiting() == 1).await;
    for _ in 0..10 {
        fixture.faulty.next(Op::Attempt(Stage::Wait), Fault::Delay(MS(50)));
        guard.release().await.unwrap();
        let mut next = acquire(owner());
        tokio::select! {
            acquired = &mut rival => {
                acquired.unwrap().unwrap().release().await.unwrap();
                next.await.unwrap().release().await.unwrap();
                return;
            }
            again = &mut next => guard = again.unwrap(),
        }
        // Let the rival's delayed attempt find the key busy.
        tokio::time::sleep(MS(60)).await;
    }
    panic!("the owner starved the waiter");
}
