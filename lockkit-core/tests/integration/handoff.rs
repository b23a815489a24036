//! Requests that are handed off to the background runtime, and callers that stop polling.

use std::task::{Context, Waker};
use std::time::Duration;

use conformance_tests::faulty::{Fault, LogEntry, Op, Outcome};
use lockkit_core::testing::TestLock;
use lockkit_core::{DistributedLock, LockExt, Request, Stage, Which};

use crate::common::{MS, fixture, poll_up_to};

#[tokio::test(start_paused = true)]
async fn a_handed_off_release_reports_the_loss() {
    let fixture = fixture();
    let guard = fixture.faulty.acquire("k").await.unwrap();
    fixture.other.force_release(guard.key(), Which::Whoever).await.unwrap();
    // The delay is long enough for the request to be handed off to the background runtime.
    fixture.faulty.next(Op::Release, Fault::Delay(MS(120)));
    assert!(guard.release().await.unwrap_err().is_lost());
    assert_eq!(fixture.elapsed(), MS(120));
    assert!(guard.release().await.unwrap_err().is_lost());
    assert!(guard.loss().is_some());
}

/// The background runtime must complete the request, which could otherwise tie up a connection.
#[tokio::test(start_paused = true)]
async fn a_request_completes_when_its_caller_stops_polling() {
    let fixture = fixture();
    fixture.faulty.next(Op::Attempt(Stage::First), Fault::Delay(MS(30)));
    let mut acquire = fixture.faulty.acquire(Request::new("k").op_timeout(Duration::from_secs(20)));
    let mut context = Context::from_waker(Waker::noop());
    assert!(std::pin::Pin::new(&mut acquire).poll(&mut context).is_pending());
    let ended = |e: &LogEntry| e.outcome != Outcome::Open;
    let end = fixture.faulty.logged(|log| log.iter().any(ended));
    tokio::time::timeout(MS(5000), end).await.expect("the request should complete");
    assert_eq!(fixture.elapsed(), MS(50), "the request is handed off after 50 ms");
    acquire.await.unwrap().release().await.unwrap();
}

/// The caller does not poll in time to collect the grant. `None` would wrongly imply another
/// holder.
#[tokio::test(start_paused = true)]
async fn an_uncollected_try_is_not_reported_as_busy() {
    let fixture = fixture();
    fixture.faulty.next(Op::Attempt(Stage::Try), Fault::Delay(MS(100)));
    let request = Request::new("k").op_timeout(MS(1500));
    let tried = poll_up_to(fixture.faulty.try_acquire(request), 1).await.unwrap_err();
    tokio::time::sleep(MS(1800)).await;
    let error = tried.await.expect_err("a missed grant should be an error");
    assert!(error.to_string().contains("not polled in time"), "{error}");
    assert!(!error.to_string().contains("is busy"), "{error}");
    assert_eq!(fixture.sent_at(Op::Release), [MS(1500)]);
    fixture.assert_clean().await;
}

/// The lock is granted while the candidate is not polled for longer than a TTL.
#[tokio::test(start_paused = true)]
async fn a_candidate_that_misses_its_grant_campaigns_again() {
    let memory = TestLock::new();
    let leader = memory.acquire("k").await.unwrap();
    let candidate = memory.lead(Request::new("k").ttl(MS(100)), |_| async {});
    let candidate = poll_up_to(Box::pin(candidate), 1).await.unwrap_err();
    leader.release().await.unwrap();
    tokio::time::sleep(MS(250)).await;
    candidate.await.expect("the candidate should campaign again");
}
