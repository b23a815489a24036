//! A client that has used up its time slice of a key yields to other clients.

use conformance_tests::faulty::Op;
use lockkit_core::{DistributedLock, LockExt, Request, Stage};

use crate::common::{MS, fixture, timed};

#[tokio::test(start_paused = true)]
async fn yielding_without_a_rival_sends_no_extra_request() {
    let fixture = fixture();
    let client = &fixture.faulty;
    for _ in 0..2 {
        let guard = client.acquire("k").await.unwrap();
        tokio::time::sleep(MS(300)).await;
        guard.release().await.unwrap();
    }
    let log = client.log();
    let operations: Vec<_> = log.iter().map(|request| request.op).collect();
    assert_eq!(operations, [Op::Attempt(Stage::First), Op::Release].repeat(2));
    // The pause is 7 ms plus 1/32 of the hold time, rounded up.
    let attempts = fixture.sent_at(Op::Attempt(Stage::First));
    assert_eq!(attempts, [MS(0), MS(317)], "the client did not yield");
    assert_eq!(client.core().waiting(), 0);
}

#[tokio::test(start_paused = true)]
async fn yielding_takes_at_most_half_of_the_timeout() {
    for (timeout, delay) in [(0, 0), (20, 10), (5000, 17)] {
        let client = fixture().other;
        let guard = client.acquire("k").await.unwrap();
        tokio::time::sleep(MS(300)).await;
        guard.release().await.unwrap();
        let (guard, took) = timed(client.acquire(Request::new("k").timeout(MS(timeout)))).await;
        drop(guard.unwrap());
        assert_eq!(took, MS(delay));
    }
}
