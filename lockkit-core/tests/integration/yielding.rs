//! A client that has used up its time slice of a key yields to other clients.

use lockkit_core::testing::Op;
use lockkit_core::{BootInstant, DistributedLock, LockExt, Stage};

use crate::common::{MS, fixture};

#[tokio::test]
async fn yielding_without_a_rival_sends_no_extra_request() {
    let client = fixture().faulty;
    let mut releases = Vec::new();
    for _ in 0..2 {
        let guard = client.acquire("k").await.unwrap();
        tokio::time::sleep(MS(300)).await;
        // The pause counts from the call, which can be well before the request is logged.
        releases.push(BootInstant::now());
        guard.release().await.unwrap();
    }
    let log = client.log();
    let operations: Vec<_> = log.iter().map(|request| request.op).collect();
    assert_eq!(operations, [Op::Attempt(Stage::First), Op::Release].repeat(2));
    assert!(log[2].begun.since(releases[0]) >= MS(5), "the client did not yield");
    assert_eq!(client.core().waiting(), 0);
}
