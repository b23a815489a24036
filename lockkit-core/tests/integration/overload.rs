//! Renewals have priority over new acquires when the store cannot keep up.

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use lockkit_core::testing::{Fault, Op};
use lockkit_core::{Guard, LockExt, Request, Stage};

use crate::common::{Fixture, LIMIT, MS, fixture};

const LOCKS: usize = 100;

/// Acquires many locks, and waits until all their renewals are stuck in flight.
async fn hold_with_backlog(fixture: &Fixture) -> Vec<Guard> {
    fixture.faulty.every(Op::Renew, Fault::Hold);
    let mut guards = Vec::new();
    for n in 0..LOCKS {
        let request = Request::new(n.to_string()).ttl(MS(9000)).op_timeout(MS(3000));
        guards.push(fixture.faulty.acquire(request).await.unwrap());
    }
    eventually(Strict(LIMIT), "all renewals are in flight", || {
        fixture.faulty.count(Op::Renew) == LOCKS
    })
    .await;
    guards
}

#[tokio::test(start_paused = true)]
async fn acquires_wait_until_late_renewals_have_caught_up() {
    let fixture = fixture();
    let client = &fixture.faulty;
    client.next(Op::Renew, Fault::Delay(MS(600)));
    let guards = hold_with_backlog(&fixture).await;
    let deadlines = || guards.iter().map(Guard::remaining);
    eventually(Strict(LIMIT), "one renewal succeeds late", || {
        deadlines().any(|left| left > MS(7000))
    })
    .await;

    let error =
        client.try_acquire("new").await.expect_err("an acquire succeeded during the overload");
    assert!(error.is_retryable() && error.to_string().contains("cannot keep up"), "{error}");
    let mut waiting = tokio::spawn(client.acquire("new"));
    assert!(tokio::time::timeout(MS(200), &mut waiting).await.is_err());
    let attempts = [Stage::Try, Stage::First, Stage::Wait].map(|s| client.count(Op::Attempt(s)));
    assert_eq!(attempts, [0, LOCKS, 0], "an attempt was sent during the overload");

    client.let_go();
    let _guard =
        waiting.await.unwrap().expect("the acquire should succeed once the backlog has drained");
    assert!(guards.iter().all(Guard::is_held));
}

/// In a cluster, the unresponsive node may be unrelated to the new key.
#[tokio::test(start_paused = true)]
async fn unacknowledged_renewals_do_not_block_acquires() {
    let fixture = fixture();
    let _guards = hold_with_backlog(&fixture).await;
    tokio::time::sleep(MS(600)).await;
    assert!(fixture.faulty.try_acquire("new").await.unwrap().is_some());
    fixture.faulty.let_go();
}
