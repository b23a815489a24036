//! The loss of a lock is reported before another client can acquire it, and is permanent.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::{Interrupted, LossReason};
use tokio::time::Instant;

use crate::cases::case::case_group;
use crate::fixture::check::{
    assert_safe, expect_lost, must_acquire, release, sleep_until, timed, within,
};
use crate::fixture::context::{SLACK, Test};
use crate::fixture::polls::poll_times;
use crate::fixture::simulated::now;
use crate::fixture::timing::{check_elapsed, unstalled};

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "lost";
    reported_before_a_rival_acquires [Expires] safety;
    final_and_detected_locally [Expires] engine;
    reported_to_every_listener [Expires] engine;
    pending_after_a_release engine;
    lost_guard_can_be_dropped [Expires] engine;
    run_stops_the_work [Expires] engine;
    run_returns_output_and_loss [Expires];
    run_returns_the_output engine;
    run_leaves_the_key_held_when_cancelled engine;
    expiring_resolves_before_the_loss [Expires] engine;
    expiring_is_pending_while_renewed;
    expiring_is_pending_after_a_release engine;
    status_checks_are_local;
}

async fn reported_before_a_rival_acquires(t: Test) {
    let a = t.client().await;
    let b = t.client().await;
    let mut least_late = Duration::MAX;
    for round in 0..4 {
        let key = t.key("a");
        let guard = must_acquire(&*a, t.short_request(&key).renew(false)).await;
        let lost = guard.lost();
        let unpolled = guard.lost();
        let woken = tokio::spawn(async move {
            lost.await;
            now()
        });
        let rival = must_acquire(&*b, t.short_request(&key)).await;
        let acquired = now();
        let reported = poll_times(unpolled, 1).await.cancel().is_some();
        assert_safe!(reported, "round {round}: lost() is pending although a rival holds the key");
        assert_safe!(!guard.is_held(), "round {round}: two holders");
        // The scheduler may delay a woken task, but only briefly.
        let late = unstalled(woken.await.unwrap().since(acquired));
        assert_unless_starved!(
            late < SLACK / 2,
            "round {round}: lost() woke its task {late:?} after the rival"
        );
        least_late = least_late.min(late);
        release(&rival).await;
    }
    // The deadline is only a few milliseconds before the expiry, so the scheduler can reverse the
    // order in one round. A late notification reverses it in all of them.
    assert_unless_starved!(least_late.is_zero(), "a task that awaits lost() runs before the rival");
}

async fn final_and_detected_locally(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.short_request(&key).renew(false)).await;
    sleep_until(guard.deadline().expect("the claim is not held")).await;
    for _ in 0..2 {
        assert!(!guard.is_held() && guard.deadline().is_none() && guard.remaining().is_zero());
        assert!(matches!(guard.loss().map(|lost| lost.reason), Some(LossReason::Expired { .. })));
        expect_lost(guard.ensure_held(), "ensure_held() after the deadline");
        within(SLACK, "lost() resolves after the deadline", guard.lost()).await;
        expect_lost(guard.release().await, "release() after the deadline");
        // The loss remains after another client acquires and releases the key.
        release(&must_acquire(&*b, t.short_request(&key)).await).await;
    }
}

async fn reported_to_every_listener(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let guard = must_acquire(&*client, t.short_request(&key).renew(false)).await;
    let waiting: Vec<_> = (0..10).map(|_| tokio::spawn(guard.lost())).collect();
    for lost in waiting {
        within(t.short_ttl() + SLACK, "each of ten lost() futures resolves", lost).await.unwrap();
    }
    within(SLACK, "lost() resolves when called after the loss", guard.lost()).await;
}

async fn pending_after_a_release(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let guard = must_acquire(&*client, t.short_request(&key)).await;
    let before = guard.lost();
    release(&guard).await;
    let after = guard.lost();
    tokio::select! {
        _ = before => panic!("a lost() future created before the release resolved"),
        _ = after => panic!("a lost() future created after the release resolved"),
        () = tokio::time::sleep(t.short_ttl() * 2) => {}
    }
    assert!(guard.loss().is_none());
}

async fn lost_guard_can_be_dropped(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.short_request(&key).renew(false)).await;
    guard.lost().await;
    drop(guard);
    release(&must_acquire(&*b, t.short_request(&key)).await).await;
}

async fn run_stops_the_work(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let guard = must_acquire(&*client, t.short_request(&key).renew(false)).await;
    let alive = Arc::new(());
    let inside = Arc::clone(&alive);
    let work = async move {
        let _inside = inside;
        std::future::pending::<()>().await;
    };
    let run = within(t.short_ttl() + SLACK, "run() ends with the claim", guard.run(work)).await;
    let interrupted = run.expect_err("run() should report the loss");
    assert!(interrupted.output.is_none());
    assert_eq!(Arc::strong_count(&alive), 1, "the work was not dropped");
}

async fn run_returns_output_and_loss(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let guard = must_acquire(&*client, t.short_request(&key).renew(false)).await;
    let ttl = t.short_ttl();
    let work = async move {
        std::thread::sleep(ttl * 3 / 2);
        42
    };
    let interrupted = guard.run(work).await.expect_err("run() should report the loss");
    assert_eq!(interrupted.output, Some(42), "the output is missing");
    expect_lost(guard.release().await, "release() after run()");
}

async fn run_returns_the_output(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let guard = must_acquire(&*client, t.short_request(&key)).await;
    let ttl = t.short_ttl();
    let work = async move {
        tokio::time::sleep(ttl * 2).await;
        42
    };
    assert_eq!(guard.run(work).await.expect("run() reported a loss"), 42);
    assert!(guard.is_held(), "run() must not release");
    release(&guard).await;
    let run = guard.run(async { panic!("the work ran without the lock") });
    let refused: Interrupted<()> = run.await.expect_err("run() should fail on a released guard");
    assert!(matches!(refused.lost.reason, LossReason::Released), "{refused}");
}

async fn run_leaves_the_key_held_when_cancelled(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let guard = must_acquire(&*client, t.request(&key)).await;
    let run = guard.run(std::future::pending::<()>());
    tokio::time::timeout(Duration::from_millis(50), run)
        .await
        .expect_err("run() should be pending");
    assert!(guard.is_held(), "dropping run() ended the claim");
    release(&guard).await;
}

async fn expiring_resolves_before_the_loss(t: Test) {
    let key = t.key("a");
    let client = t.warm_client(t.short_ttl()).await;
    let guard = must_acquire(&*client, t.short_request(&key).renew(false)).await;
    let lead_time = t.lease_validity(t.short_ttl()) * 3 / 4;
    let deadline = guard.deadline().expect("the claim is not held");
    within(t.short_ttl(), "expiring() resolves", guard.expiring(lead_time)).await;
    let early = (deadline - lead_time).since(now());
    assert_safe!(early.is_zero(), "expiring() resolved {early:?} early");
    assert!(guard.is_held(), "expiring() resolved at the loss, not {lead_time:?} earlier");
    guard.lost().await;
    within(SLACK, "expiring() resolves after a loss", guard.expiring(lead_time)).await;
}

async fn expiring_is_pending_while_renewed(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    // On ZooKeeper, only a third of the TTL remains when a renewal is sent.
    let ttl = t.short_ttl() * 2;
    let guard = must_acquire(&*client, t.short_request(&key).ttl(ttl)).await;
    let expiring = tokio::time::timeout(ttl * 2, guard.expiring(ttl / 16)).await;
    assert!(expiring.is_err(), "expiring() resolved although the claim was renewed");
    release(&guard).await;
}

async fn expiring_is_pending_after_a_release(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let guard = must_acquire(&*client, t.short_request(&key)).await;
    let before = guard.expiring(t.short_ttl() / 4);
    release(&guard).await;
    let after = guard.expiring(t.short_ttl() / 4);
    tokio::select! {
        () = before => panic!("an expiring() future created before the release resolved"),
        () = after => panic!("an expiring() future created after the release resolved"),
        () = tokio::time::sleep(t.short_ttl() * 2) => {}
    }
}

async fn status_checks_are_local(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let guard = Arc::new(must_acquire(&*client, t.request(&key)).await);
    let tasks: Vec<_> = (0..4)
        .map(|_| {
            let guard = Arc::clone(&guard);
            tokio::spawn(async move {
                let start = Instant::now();
                (0..1000).for_each(|_| assert!(guard.is_held() && guard.loss().is_none()));
                start.elapsed()
            })
        })
        .collect();
    for task in tasks {
        let took = timed(task).await.1.unwrap();
        check_elapsed(took, Duration::from_millis(500), "1000 status checks only read the clock");
    }
    release(&guard).await;
}
