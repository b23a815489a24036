//! A client that has used up its time slice of a key yields to other clients.

use lockkit_core::testing::{Fault, Op};
use lockkit_core::{DistributedLock, LockExt, Request, Stage};

use crate::common::{MS, fixture};

#[tokio::test]
async fn yielding_without_a_rival_sends_no_extra_request() {
    let client = fixture().faulty;
    for _ in 0..2 {
        let guard = client.acquire("k").await.unwrap();
        tokio::time::sleep(MS(300)).await;
        guard.release().await.unwrap();
    }
    let log = client.log();
    let operations: Vec<_> = log.iter().map(|request| request.op).collect();
    assert_eq!(operations, [Op::Attempt(Stage::First), Op::Release].repeat(2));
    assert!(log[2].begun.since(log[1].begun) >= MS(5), "the client did not yield");
    assert_eq!(client.core().waiting(), 0);
}

#[tokio::test]
async fn a_caller_that_cannot_wait_for_the_pause_still_acquires() {
    let client = fixture().faulty;
    for timeout in [MS(0), MS(48)] {
        // A slow grant makes the pause 50 ms long.
        client.next(Op::Attempt(Stage::First), Fault::Delay(MS(30)));
        let first = client.acquire(format!("{timeout:?}")).await.unwrap();
        tokio::time::sleep(MS(300)).await;
        first.release().await.unwrap();
        let _second =
            client.acquire(Request::new(first.key().as_str()).timeout(timeout)).await.unwrap();
    }
}
