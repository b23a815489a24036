//! The watchdog renews a claim until its guard is released or dropped.

use std::time::Duration;

use lockkit_core::{LockExt, LossReason, Mode};

use crate::cases::case::{case_group, conflicting_mode};
use crate::fixture::check::{
    assert_excludes, assert_safe, assert_valid_for, expect_lost, must_acquire, release,
    sleep_until, within,
};
use crate::fixture::context::{SLACK, Test};
use crate::fixture::simulated::now;
use crate::fixture::timing::check_elapsed;

case_group! { "renewal";
    held_for_five_ttls(modes);
    disabled_renewal_causes_loss_at_the_deadline(modes) [Expires];
    many_claims_are_all_renewed;
    ends_with_the_guard(modes) [Expires];
    waiter_and_holder_in_one_client;
}

async fn held_for_five_ttls(t: Test, mode: Mode) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.short_request_with_mode(&key, mode)).await;
    let end = now() + t.short_ttl() * 5;
    while now() < end {
        tokio::time::sleep(t.short_ttl() / 4).await;
        assert!(guard.is_held(), "lost although it was renewed: {:?}", guard.loss());
        assert_excludes(
            [&guard],
            &*b,
            t.short_request_with_mode(&key, conflicting_mode(mode)),
            "the holder renews its claim",
        )
        .await;
    }
    release(&guard).await;
}

async fn disabled_renewal_causes_loss_at_the_deadline(t: Test, mode: Mode) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.short_request_with_mode(&key, mode).renew(false)).await;
    let deadline = guard.deadline().expect("the claim is not held");
    let lost = within(t.short_ttl() + SLACK, "lost() resolves without renewal", guard.lost()).await;
    let at = now();
    assert_safe!(at >= deadline, "lost {:?} before the deadline", deadline.since(at));
    check_elapsed(at.since(deadline), SLACK, "lost() resolves at the deadline");
    assert!(!guard.is_held());
    let expired = matches!(lost.reason, LossReason::Expired { last_error: None });
    assert!(expired, "expected expiry without an error: {lost:?}");
    let rival = must_acquire(&*b, t.short_request_with_mode(&key, conflicting_mode(mode))).await;
    expect_lost(guard.release().await, "the release after a loss");
    release(&rival).await;
}

async fn many_claims_are_all_renewed(t: Test) {
    let a = t.client().await;
    let b = t.client().await;
    let keys: Vec<String> = (0..40).map(|_| t.key("n")).collect();
    let mut guards = Vec::new();
    for key in &keys {
        guards.push(must_acquire(&*a, t.short_request(key).ttl(t.short_ttl() * 2)).await);
    }
    tokio::time::sleep(t.short_ttl() * 6).await;
    for guard in &guards {
        assert!(guard.is_held(), "one of 40 claims was lost: {:?}", guard.loss());
        assert_excludes(
            [guard],
            &*b,
            t.short_request(guard.key().as_str()),
            "all 40 keys are held",
        )
        .await;
    }
    for guard in guards {
        release(&guard).await;
    }
}

async fn ends_with_the_guard(t: Test, mode: Mode) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    for _ in 0..10 {
        let guard = must_acquire(&*a, t.short_request_with_mode(&key, mode)).await;
        tokio::time::sleep(Duration::from_millis(t.random(0..20))).await;
        release(&guard).await;
    }
    let guard =
        must_acquire(&*b, t.short_request_with_mode(&key, conflicting_mode(mode)).renew(false))
            .await;
    sleep_until(guard.deadline().expect("the claim is not held")).await;
    let limit = t.short_ttl() / 2 + t.granularity() + SLACK;
    let next = b.acquire(t.short_request_with_mode(&key, conflicting_mode(mode)));
    let next = within(limit, "the key expires because released claims are not renewed", next).await;
    release(&next.expect("acquire failed")).await;
}

async fn waiter_and_holder_in_one_client(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let guard = must_acquire(&*client, t.short_request(&key)).await;
    let waiter = client.acquire(t.short_request(&key));
    let hold = async {
        tokio::time::sleep(t.short_ttl() * 5).await;
        assert!(guard.is_held(), "not renewed while another task of the client waits");
        let released = now();
        release(&guard).await;
        released
    };
    let (waited, released) = tokio::join!(waiter, hold);
    let next = waited.expect("the waiter failed to acquire");
    assert_valid_for(&next, released, t.short_ttl() / 2);
    release(&next).await;
}
