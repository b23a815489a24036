//! Retries of attempts, and the errors reported when they are exhausted.

use std::num::NonZeroU32;
use std::time::Duration;

use lockkit_core::testing::{Fault, Faulty, Op};
use lockkit_core::url::ConnectUrl;
use lockkit_core::{DistributedLock, LockExt, Memory, Request, Stage};

use crate::common::{MS, eventually, fixture, memory_without_polling};

#[tokio::test]
async fn a_failed_request_is_retried_before_the_next_poll() {
    let url = ConnectUrl::parse("memory:retries?poll_min=60s&poll_max=60s").unwrap();
    let lock = Faulty::new(std::sync::Arc::new(Memory::from_url(&url).unwrap()));
    lock.next(Op::Attempt(Stage::First), Fault::Refuse);
    lock.next(Op::Attempt(Stage::Wait), Fault::Refuse);
    let acquired = lock.acquire(Request::new("k").timeout(Duration::from_secs(5))).await;
    assert!(acquired.is_ok(), "the retry waited for the poll: {acquired:?}");
}

#[tokio::test]
async fn failed_attempts_count_towards_the_limit() {
    let fixture = fixture();
    fixture.faulty.all(&Fault::Refuse);
    let request = Request::new("k").attempts(NonZeroU32::new(2).unwrap()).wait_forever();
    let acquire = tokio::time::timeout(MS(3000), fixture.faulty.acquire(request));
    let error = acquire.await.expect("the attempt limit should end the wait").unwrap_err();
    assert_eq!(error.reason(), "unavailable", "{error}");
}

#[tokio::test]
async fn the_second_attempt_is_delayed() {
    // A poll before the release would use up the second attempt.
    let memory = memory_without_polling();
    let holder = memory.acquire("k").await.unwrap();
    let request = Request::new("k").attempts(NonZeroU32::new(2).unwrap());
    let waiter = memory.another_client();
    let waiting = tokio::spawn(waiter.acquire(request));
    eventually("the waiter is queued", || waiter.core().waiting() == 1).await;
    holder.release().await.unwrap();
    let guard = waiting.await.unwrap().expect("the waiter should have an attempt left");
    guard.release().await.unwrap();
}

/// The timeout expires while the second attempt is in flight, but not yet overdue.
#[tokio::test]
async fn a_busy_key_on_a_slow_store_is_reported_as_busy() {
    let fixture = fixture();
    let _holder = fixture.other.acquire("k").await.unwrap();
    fixture.faulty.every(Op::Attempt(Stage::Wait), Fault::DelayAnswer(MS(3000)));
    let request = Request::new("k").timeout(MS(500)).op_timeout(MS(10_000));
    let error = fixture.faulty.acquire(request).await.unwrap_err();
    assert_eq!(error.reason(), "timeout", "{error}");
}

#[tokio::test]
async fn an_unresponsive_store_is_reported_even_with_a_short_timeout() {
    let fixture = fixture();
    fixture.faulty.all(&Fault::Hang);
    for timeout in [10, 30, 100] {
        let error =
            fixture.faulty.acquire(Request::new("k").timeout(MS(timeout))).await.unwrap_err();
        assert_eq!(error.reason(), "unavailable", "{error}");
    }
}
