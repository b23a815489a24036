//! Deadlines and loss detection. A loss is permanent, even if it races with a renewal.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::common::{MS, fixture, real_fixture};
use conformance_tests::faulty::{Fault, Op, Outcome};
use lockkit_core::{LockExt, LossReason, Memory, Request, Stage};

/// Renewal responses arrive close to the deadline while two threads call `is_held`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_guard_is_never_held_again() {
    for round in 0..30_u64 {
        let fixture = real_fixture(Memory::new());
        let ttl = MS(60);
        // The deadline is at 54 ms. The renewal is sent at 20 ms and acknowledged at 50 to 65 ms.
        fixture.faulty.every(Op::Renew, Fault::DelayAnswer(MS(30 + round / 2)));
        let request = Request::new("k").ttl(ttl).op_timeout(MS(60));
        let guard = Arc::new(fixture.faulty.acquire(request).await.unwrap());
        let lost = Arc::new(AtomicBool::new(false));
        let readers: Vec<_> = (0..2)
            .map(|_| {
                let guard = Arc::clone(&guard);
                let lost = Arc::clone(&lost);
                std::thread::spawn(move || {
                    // Spin only while a response can race with the deadline.
                    std::thread::sleep(MS(48));
                    let end = std::time::Instant::now() + MS(24);
                    while std::time::Instant::now() < end {
                        let was_lost = lost.load(Ordering::SeqCst);
                        let held = guard.is_held();
                        assert!(!(was_lost && held), "held again after a loss");
                        if !held {
                            lost.store(true, Ordering::SeqCst);
                        }
                    }
                })
            })
            .collect();
        for reader in readers {
            reader.join().unwrap();
        }
        if lost.load(Ordering::SeqCst) {
            assert!(!guard.is_held() && guard.loss().is_some());
        }
    }
}

/// The in-memory backend sends no copies, and does nothing else about a slow store.
#[tokio::test(start_paused = true)]
async fn a_round_trip_of_a_quarter_of_the_ttl_costs_no_lock() {
    let ttl = MS(30_000);
    let fixture = fixture();
    fixture.faulty.all(&Fault::DelayAnswer(ttl / 4));
    let guard = fixture.faulty.acquire(Request::new("k").ttl(ttl).timeout(ttl)).await.unwrap();

    let lost = tokio::time::timeout(ttl * 5, guard.lost()).await;
    assert!(lost.is_err(), "a slow store cost the lock: {lost:?}");
    assert_eq!(fixture.faulty.count(Op::Attempt(Stage::Wait)), 0, "the attempt was repeated");
}

#[tokio::test(start_paused = true)]
async fn a_late_renewal_does_not_revive_the_lock() {
    let fixture = fixture();
    fixture.faulty.every(Op::Renew, Fault::Hold);
    let request = Request::new("k").ttl(MS(3000)).op_timeout(MS(3000));
    let guard = fixture.faulty.acquire(request).await.unwrap();
    fixture.faulty.logged(|log| log.iter().any(|e| e.op == Op::Renew)).await;
    let lost = guard.lost().await;
    assert_eq!(fixture.elapsed(), MS(2700));
    fixture.faulty.unblock();
    assert!(matches!(lost.reason, LossReason::Expired { .. }));
    tokio::time::sleep(MS(100)).await;
    let renewal = fixture.faulty.log().into_iter().rfind(|e| e.op == Op::Renew).unwrap();
    assert_eq!(renewal.outcome, Outcome::Yes, "the late renewal should succeed in the store");
    assert!(!guard.is_held());
}

#[tokio::test(start_paused = true)]
async fn an_expiry_reports_the_last_renewal_error() {
    let fixture = fixture();
    fixture.faulty.every(Op::Renew, Fault::Refuse);
    let guard = fixture.faulty.acquire(Request::new("k").ttl(MS(1500))).await.unwrap();
    let LossReason::Expired { last_error: Some(error) } = guard.lost().await.reason else {
        panic!("the loss has no renewal error");
    };
    assert_eq!(fixture.elapsed(), MS(1350));
    assert!(error.to_string().contains("injected"), "{error}");
    assert!(fixture.faulty.count(Op::Renew) >= 3, "too few renewal retries");
}

#[tokio::test(start_paused = true)]
async fn the_deadline_counts_from_when_the_request_was_sent() {
    let fixture = fixture();
    fixture.faulty.every(Op::Attempt(Stage::First), Fault::DelayAnswer(MS(80)));
    fixture.faulty.every(Op::Renew, Fault::DelayAnswer(MS(80)));
    let guard = fixture.faulty.acquire(Request::new("k").ttl(MS(3000))).await.unwrap();
    // The TTL minus a tenth.
    let validity = MS(2700);
    assert_eq!(fixture.elapsed(), MS(80));
    assert_eq!(guard.deadline(), Some(fixture.faulty.log()[0].begun + validity));

    tokio::time::sleep(MS(1100)).await;
    let renewal = fixture.faulty.log().pop().unwrap();
    assert_eq!((renewal.op, renewal.outcome), (Op::Renew, Outcome::Yes));
    assert_eq!(guard.deadline(), Some(renewal.begun + validity));
}

#[tokio::test(start_paused = true)]
async fn the_default_margin_and_the_stop_margin_do_not_add_up() {
    for (stop_margin, remaining) in [(0, 27_000), (1000, 27_000), (5000, 24_698)] {
        let fixture = fixture();
        let request = Request::new("k").stop_margin(MS(stop_margin));
        let guard = fixture.faulty.acquire(request).await.unwrap();
        assert_eq!(guard.remaining(), MS(remaining));
        guard.extend().await.unwrap();
        assert_eq!(guard.remaining(), MS(remaining));
    }
}

#[tokio::test(start_paused = true)]
async fn the_default_margin_delays_no_release() {
    let fixture = fixture();
    let _guard = fixture.faulty.acquire(Request::new("k").max_hold(MS(1000))).await.unwrap();
    tokio::time::sleep(MS(5000)).await;
    // Only the allowance for clock drift follows `max_hold`.
    assert_eq!(fixture.sent_at(Op::Release), [MS(1302)]);
}
