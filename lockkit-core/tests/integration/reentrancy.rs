//! Re-entrancy under contention.

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::faulty::{Fault, Op};
use lockkit_core::testing::{TestLock, core_on_clock_of};
use lockkit_core::{DistributedLock, Error, LockExt, Request, Settings, Stage};

use crate::common::{LIMIT, MS, fixture, poll_up_to, without_polling};

/// A re-entry offered to a future that is never polled again must not keep the lock held.
#[tokio::test(start_paused = true)]
async fn an_uncollected_reentry_is_released() {
    let fixture = fixture();
    let lock = &fixture.faulty;
    let request = || Request::new("k").owner("o").ttl(MS(900)).wait_forever();
    let rival = lock.acquire("k").await.unwrap();
    let entering = poll_up_to(lock.acquire(request()), 1).await.unwrap_err();
    let kept = poll_up_to(lock.acquire(request()), 1).await.unwrap_err();
    rival.release().await.unwrap();
    let guard = entering.await.unwrap();
    // Let the other waiter be offered a re-entry, which it never collects.
    tokio::time::sleep(MS(1)).await;
    guard.release().await.unwrap();
    let next = fixture.other.acquire("k").await;
    next.expect("the uncollected guard should be released").release().await.unwrap();
    assert_eq!(fixture.elapsed(), MS(810), "the offer lasts until the deadline of the first lease");
    drop(kept);
}

#[tokio::test(start_paused = true)]
async fn concurrent_grants_to_one_owner_are_merged() {
    let fixture = fixture();
    let request = || Request::new("k").owner("o").shared();
    fixture.faulty.every(Op::Attempt(Stage::First), Fault::Delay(MS(20)));
    let (a, b) = tokio::join!(fixture.faulty.acquire(request()), fixture.faulty.acquire(request()));
    let first = a.unwrap();
    let second = b.unwrap();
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
#[tokio::test(start_paused = true)]
async fn an_owner_tries_the_store_before_queueing() {
    let fixture = fixture();
    let owners = TestLock::new();
    let mut capabilities = fixture.other.core().capabilities().clone();
    capabilities.stored_reentrancy = true;
    let core = core_on_clock_of(fixture.other.core(), capabilities, without_polling());
    let _holder = fixture.other.acquire("k").await.unwrap();
    let rival = tokio::spawn(core.acquire(Request::new("k"), |claim| fixture.other.contend(claim)));
    eventually(Strict(LIMIT), "the rival is queued", || core.waiting() == 1).await;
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
#[tokio::test(start_paused = true)]
async fn an_owner_that_reacquires_does_not_starve_waiters() {
    let fixture = fixture();
    let mut capabilities = fixture.other.core().capabilities().clone();
    capabilities.stored_reentrancy = true;
    let core = core_on_clock_of(fixture.other.core(), capabilities, Settings::default());
    let acquire = |request| core.acquire(request, |claim| fixture.faulty.contend(claim));
    let owner = || Request::new("k").owner("o").timeout(MS(5000));
    let guard = acquire(owner()).await.unwrap();
    let rival = tokio::spawn(acquire(Request::new("k").wait_forever()));
    eventually(Strict(LIMIT), "the rival is queued", || core.waiting() == 1).await;
    fixture.faulty.next(Op::Attempt(Stage::Wait), Fault::Delay(MS(50)));
    guard.release().await.unwrap();
    let mut next = acquire(owner());
    tokio::select! {
        acquired = rival => acquired.unwrap().unwrap().release().await.unwrap(),
        _ = &mut next => panic!("the owner starved the waiter"),
    }
    next.await.unwrap().release().await.unwrap();
}

fn owned() -> Request {
    Request::new("k").owner("o")
}

/// Each option that belongs to the whole lock, with two requests that give it different values. The
/// first one is not the default.
fn options() -> [(&'static str, [Request; 2]); 5] {
    let times = [MS(3000), MS(4000)];
    [
        ("`ttl`", times.map(|time| owned().ttl(time))),
        ("`op_timeout`", times.map(|time| owned().op_timeout(time))),
        ("`label`", ["a", "b"].map(|label| owned().label(label))),
        ("`renew`", [false, true].map(|renew| owned().renew(renew))),
        ("`stop_margin`", times.map(|time| owned().stop_margin(time))),
    ]
}

#[track_caller]
fn assert_one_warning(lock: &TestLock, option: &str) {
    let warnings = lock.core().warnings();
    assert!(matches!(&warnings[..], [only] if only.starts_with(option)), "{option}: {warnings:?}");
}

#[tokio::test(start_paused = true)]
async fn a_reentry_warns_once_about_an_option_that_it_cannot_apply() {
    for (option, [one, another]) in options() {
        for (outer, inner) in [(owned(), one.clone()), (one, another)] {
            let lock = TestLock::new();
            let _outer = lock.acquire(outer).await.unwrap();
            let _inner = lock.acquire(inner.clone()).await.unwrap();
            let _again = lock.acquire(inner).await.unwrap();
            assert_one_warning(&lock, option);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_reentry_that_repeats_or_omits_an_option_does_not_warn() {
    for (option, [request, _]) in options() {
        let lock = TestLock::new();
        let _outer = lock.acquire(request.clone()).await.unwrap();
        for inner in [request, owned(), owned().shared().timeout(MS(1))] {
            lock.acquire(inner).await.unwrap().release().await.unwrap();
        }
        assert!(lock.core().warnings().is_empty(), "{option}: {:?}", lock.core().warnings());
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiter_that_reenters_warns_too() {
    let lock = TestLock::new();
    let rival = lock.acquire("k").await.unwrap();
    let (first, second, released) = tokio::join!(
        lock.acquire(owned().ttl(MS(3000))),
        lock.acquire(owned().ttl(MS(4000))),
        rival.release(),
    );

    released.unwrap();
    assert_eq!(first.unwrap().token(), second.unwrap().token());
    assert_one_warning(&lock, "`ttl`");
}
