//! What the waiters of one key get while their client's attempts are failing.

use std::time::Duration;

use conformance_tests::faulty::Fault;
use lockkit_core::{Error, LockExt, Request};
use tokio::time::sleep;

use crate::common::{Fixture, MS, fixture};

/// Starts 20 acquires per second for five seconds, and returns their errors.
async fn steady_errors(fixture: &Fixture, timeout: Duration) -> Vec<Error> {
    let mut calls = Vec::new();
    for _ in 0..100 {
        calls.push(tokio::spawn(fixture.faulty.acquire(Request::new("k").timeout(timeout))));
        sleep(MS(50)).await;
    }

    let mut errors = Vec::new();
    for call in calls {
        errors.push(call.await.unwrap().unwrap_err());
    }
    errors
}

#[tokio::test(start_paused = true)]
async fn no_waiter_takes_an_outage_for_a_busy_key() {
    for fault in [Fault::Refuse, Fault::Hang] {
        for timeout in [MS(200), MS(1000), MS(5000)] {
            let fixture = fixture();
            fixture.faulty.all(&fault);
            for error in steady_errors(&fixture, timeout).await {
                assert_eq!(error.reason(), "unavailable", "{fault:?}, {timeout:?}: {error}");
                assert!(error.is_retryable());
            }
        }
    }
}

/// A waiter can arrive, and even time out, before the one ahead of it has sent its attempt.
#[tokio::test(start_paused = true)]
async fn an_outage_is_not_busy_however_the_calls_arrive() {
    for fault in [Fault::Refuse, Fault::Hang] {
        for seed in 0..200 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let fixture = fixture();
            fixture.faulty.all(&fault);
            let mut calls = Vec::new();
            for _ in 0..20 {
                let request = Request::new("k").timeout(MS(rng.u64(20..500)));
                calls.push(tokio::spawn(fixture.faulty.acquire(request)));
                sleep(MS(if rng.bool() { 0 } else { rng.u64(0..200) })).await;
            }

            for call in calls {
                let error = call.await.unwrap().unwrap_err();
                assert_eq!(error.reason(), "unavailable", "{fault:?}, seed {seed}: {error}");
            }
        }
    }
}

/// The waiters have seen a holder, which may have released the key since.
#[tokio::test(start_paused = true)]
async fn an_outage_outdates_an_earlier_refusal() {
    for fault in [Fault::Refuse, Fault::Hang] {
        let fixture = fixture();
        let holder = fixture.other.acquire("k").await.unwrap();
        let waiters: Vec<_> = (0..30).map(|_| tokio::spawn(fixture.faulty.acquire("k"))).collect();
        sleep(MS(100)).await;
        fixture.faulty.all(&fault);
        holder.release().await.unwrap();

        for waiter in waiters {
            let error = waiter.await.unwrap().unwrap_err();
            assert!(!error.is_busy(), "{fault:?}: {error}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_try_is_not_refused_because_of_a_failing_waiter() {
    for (fault, after) in [(Fault::Refuse, 2500), (Fault::Hang, 100), (Fault::Hang, 2500)] {
        let fixture = fixture();
        fixture.faulty.all(&fault);
        let _waiter = tokio::spawn(fixture.faulty.acquire(Request::new("k").wait_forever()));
        sleep(MS(after)).await;

        let result = fixture.faulty.try_acquire("k").await;
        assert!(matches!(result, Err(Error::Unavailable(_))), "{fault:?}: {result:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn waiters_are_busy_on_a_healthy_or_slow_store() {
    for latency in [MS(0), MS(20), MS(150)] {
        let fixture = fixture();
        let _holder = fixture.other.acquire("k").await.unwrap();
        fixture.faulty.all(&Fault::DelayAnswer(latency));
        for error in steady_errors(&fixture, MS(200)).await {
            assert!(error.is_busy(), "{latency:?}: {error}");
        }
    }
}

/// The waiter that times out has seen no response, because the key has just passed to another one.
#[tokio::test(start_paused = true)]
async fn a_waiter_behind_its_own_client_is_busy_during_a_hand_over() {
    let fixture = fixture();
    let holder = fixture.faulty.acquire("k").await.unwrap();
    let next = tokio::spawn(fixture.faulty.acquire("k"));
    sleep(MS(50)).await;
    let last = tokio::spawn(fixture.faulty.acquire(Request::new("k").timeout(MS(200))));
    sleep(MS(190)).await;
    fixture.faulty.all(&Fault::DelayAnswer(MS(50)));
    drop(holder);

    let error = last.await.unwrap().unwrap_err();
    assert!(error.is_busy(), "{error}");
    assert!(next.await.unwrap().is_ok());
}

#[tokio::test(start_paused = true)]
async fn waiters_are_busy_again_once_the_store_responds() {
    let fixture = fixture();
    let _holder = fixture.other.acquire("k").await.unwrap();
    fixture.faulty.all(&Fault::Refuse);
    let _waiter = tokio::spawn(fixture.faulty.acquire(Request::new("k").wait_forever()));
    sleep(MS(500)).await;
    fixture.faulty.all(&Fault::None);
    sleep(MS(2000)).await;

    for error in steady_errors(&fixture, MS(200)).await {
        assert!(error.is_busy(), "{error}");
    }
    assert!(fixture.faulty.try_acquire("k").await.unwrap().is_none());
}
