//! The client's own pending release is no evidence of a busy key.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use conformance_tests::faulty::{Fault, Faulty, Op};
use lockkit_core::{DistributedLock, Error, LeaseKind, LockExt, Mode, Request, Settings, Stage};
use tokio::time::{Instant, sleep, timeout};

use super::store::{Kind, Store};
use crate::common::MS;

const TWO: NonZeroU32 = NonZeroU32::new(2).unwrap();

/// A client whose releases reach the store after `delay`.
fn slow_to_release(store: &Arc<Store>, delay: Duration) -> Arc<Faulty> {
    let client = Faulty::new(store.client(Settings::default()));
    client.every(Op::Release, Fault::Delay(delay));
    client
}

#[tokio::test(start_paused = true)]
async fn a_call_waits_for_the_release_of_a_dropped_guard() {
    for kind in [Kind::Unordered, Kind::Fifo] {
        let client = slow_to_release(&Store::new(kind, MS(20)), MS(800));
        let request = || Request::new("k");
        for request in [request(), request().shared(), request()] {
            let tried = client.try_acquire(request).await.unwrap();
            assert!(tried.is_some(), "the own release counted as a holder");
        }
        drop(client.acquire(request().attempts(TWO)).await.unwrap());
        drop(client.acquire(request()).await.unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn a_try_waits_for_the_release_of_a_cancelled_acquire() {
    let client = slow_to_release(&Store::new(Kind::Unordered, MS(20)), MS(100));
    timeout(MS(15), client.acquire("k")).await.unwrap_err();
    assert!(client.try_acquire("k").await.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_try_is_repeated_if_the_last_permit_was_its_own() {
    let store = Store::new(Kind::Unordered, MS(20));
    let client = slow_to_release(&store, MS(100));
    let request = || Request::new("k").mode(Mode::Permit { limit: TWO });
    let _other = store.client(Settings::default()).acquire(request()).await.unwrap();
    for _ in 0..3 {
        assert!(client.try_acquire(request()).await.unwrap().is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn a_release_that_does_not_complete_makes_the_key_unavailable() {
    for fault in [Fault::Hang, Fault::Refuse] {
        let client = slow_to_release(&Store::new(Kind::Unordered, MS(20)), MS(0));
        client.every(Op::Release, fault);
        drop(client.acquire("k").await.unwrap());
        let tried = timeout(MS(2001), client.try_acquire("k")).await.unwrap();
        assert!(matches!(tried, Err(Error::Unavailable(_))), "{tried:?}");
        let error = client.acquire("k").await.unwrap_err();
        assert!(error.is_retryable() && !error.is_busy(), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn readers_behind_a_pending_release_do_not_make_the_key_busy() {
    let client = slow_to_release(&Store::new(Kind::Unordered, MS(20)), MS(0));
    client.every(Op::Release, Fault::Hang);
    drop(client.acquire("k").await.unwrap());
    let read = |timeout| client.shared(Request::new("k").timeout(timeout));
    let (first, second) = tokio::join!(read(MS(3000)), read(MS(2000)));
    for error in [first.unwrap_err(), second.unwrap_err()] {
        assert!(error.is_retryable() && !error.is_busy(), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_rival_is_reported_while_the_own_release_is_in_doubt() {
    let store = Store::new(Kind::Unordered, MS(20));
    let client = slow_to_release(&store, MS(0));
    client.every(Op::Release, Fault::LoseAnswer);
    drop(client.acquire("k").await.unwrap());
    let _rival = store.client(Settings::default()).acquire("k").await.unwrap();
    assert!(client.try_acquire("k").await.unwrap().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_try_waits_for_the_clean_up_of_a_grant_whose_response_was_lost() {
    let client = slow_to_release(&Store::new(Kind::Unordered, MS(20)), MS(100));
    client.next(Op::Attempt(Stage::First), Fault::LoseAnswer);
    timeout(MS(30), client.acquire("k")).await.unwrap_err();
    assert!(client.try_acquire("k").await.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_key_that_the_client_keeps_is_busy_at_once() {
    let client = slow_to_release(&Store::new(Kind::Unordered, MS(20)), MS(1000));
    client.every(Op::Linger, Fault::Delay(MS(1000)));
    drop(client.acquire(Request::new("min_hold").min_hold(MS(5000))).await.unwrap());
    let _reader = client.shared("guard").await.unwrap();
    drop(client.shared("guard").await.unwrap());
    for key in ["min_hold", "guard"] {
        assert!(timeout(MS(21), client.try_acquire(key)).await.unwrap().unwrap().is_none());
    }
}

/// Returns the time from a release to the grant of the client's next waiter. That waiter has sent
/// nothing yet, unless `hold` is long enough for a poll.
async fn hand_over(client: &dyn DistributedLock, hold: Duration) -> Duration {
    let first = client.acquire("k").await.unwrap();
    let holder = tokio::spawn(client.acquire("k"));
    sleep(MS(50)).await;
    let waiter = tokio::spawn(client.acquire("k"));
    drop(first);
    let second = holder.await.unwrap().unwrap();
    sleep(hold).await;
    drop(second);

    let released = Instant::now();
    drop(waiter.await.unwrap().unwrap());
    released.elapsed()
}

#[tokio::test(start_paused = true)]
async fn a_hand_over_within_a_client_takes_one_round_trip() {
    for kind in [Kind::Unordered, Kind::ReadsFirst] {
        for hold in [MS(0), MS(130)] {
            let client = Store::new(kind, MS(20)).client(Settings::default());
            let took = hand_over(&*client, hold).await;
            assert!(took <= MS(22), "{kind:?}: the hand-over after {hold:?} took {took:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_attempt_that_overtakes_the_release_is_repeated_at_once() {
    let client = slow_to_release(&Store::new(Kind::Unordered, MS(20)), MS(5));
    let took = hand_over(&*client, MS(0)).await;
    assert!((MS(40)..MS(50)).contains(&took), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn an_attempt_that_could_count_or_succeed_early_waits_for_the_response() {
    let store = Store::new(Kind::Unordered, MS(20));
    let reentrant = store.client(Settings::default());
    let session = store.client_with(Settings::default(), |c| c.lease = LeaseKind::Connection);
    for (client, request, expected) in [
        (&reentrant, Request::new("other owner").owner("b"), 20),
        (&reentrant, Request::new("same owner").owner("a"), 40),
        (&reentrant, Request::new("try").timeout(Duration::ZERO), 40),
        (&reentrant, Request::new("limited").attempts(TWO), 40),
        (&session, Request::new("session"), 40),
    ] {
        drop(client.acquire(request.clone().owner("a")).await.unwrap());
        let released = Instant::now();
        let guard = client.acquire(request).await.unwrap();
        assert_eq!(released.elapsed(), MS(expected), "{}", guard.key());
    }
}
