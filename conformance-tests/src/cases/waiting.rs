//! Waiting is bounded, and ends promptly when the key becomes free.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::{LockExt, Mode, Request};

use super::cancel::CLEANUP_LIMIT;
use crate::cases::case::{case_group, conflicting_mode};
use crate::fixture::check::{
    assert_safe, assert_valid_for, expect_not_acquired, in_time, must_acquire, release, timed,
    within,
};
use crate::fixture::context::{SLACK, Test};
use crate::fixture::eventually::eventually;
use crate::fixture::simulated::now;
use crate::fixture::timing::check_elapsed;

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "waiting";
    returns_within_the_timeout(modes);
    zero_timeout_and_try_return_immediately;
    error_reports_wait_time_and_attempts;
    error_reports_a_claim_of_the_same_client engine;
    waiter_acquires_after_a_release(modes);
    notification_wakes_a_waiter_without_polling [Push];
    waiter_that_loses_the_race_is_notified_again [Push];
    waits_without_a_limit engine;
    wait_is_not_limited_by_the_ttl;
    grant_after_a_long_wait_has_a_full_ttl [Expires];
    long_idle_waiter_still_acquires;
    timeouts_in_a_row;
    every_waiter_of_every_client_acquires heavy long;
    default_wait_from_the_url;
}

async fn returns_within_the_timeout(t: Test, mode: Mode) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.request_with_mode(&key, conflicting_mode(mode))).await;
    for millis in [1, 20, 100, 300, 700] {
        let wait = Duration::from_millis(millis);
        let acquire = b.acquire(t.request_with_mode(&key, mode).timeout(wait));
        let (took, result) = in_time(wait, acquire).await;
        expect_not_acquired(result, "an acquire of a held key");
        assert_safe!(took >= wait, "a timeout of {wait:?} took only {took:?}");
    }
    release(&guard).await;
}

async fn zero_timeout_and_try_return_immediately(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.warm_client(t.normal_ttl()).await;
    let guard = must_acquire(&*a, t.request(&key)).await;
    for _ in 0..5 {
        let zero = timed(b.acquire(t.request(&key).timeout(Duration::ZERO))).await;
        expect_not_acquired(zero.1, "an acquire with a zero timeout");
        let tried = timed(b.try_acquire(t.request(&key))).await;
        assert!(tried.1.expect("try_acquire failed").is_none());
        // Enough for one request at the default `op_timeout`, but not for a wait.
        let limit = t.short_ttl() / 6 + Duration::from_millis(50);
        check_elapsed(zero.0.max(tried.0), limit, "a try does not wait");
    }
    release(&guard).await;
    release(&must_acquire(&*b, t.request(&key).timeout(Duration::ZERO)).await).await;
}

async fn error_reports_wait_time_and_attempts(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.warm_client(t.normal_ttl()).await;
    let guard = must_acquire(&*a, t.request(&key)).await;
    let wait = Duration::from_millis(600);
    let refusal = expect_not_acquired(
        b.acquire(t.request(&key).timeout(wait)).await,
        "an acquire of a held key",
    );
    assert_eq!(refusal.key.as_str(), key);
    assert_safe!(refusal.waited >= wait, "{:?}", refusal.waited);
    assert!(refusal.attempts >= 1, "no attempt was counted");
    assert!(refusal.last_error.is_none(), "unexpected error: {:?}", refusal.last_error);
    assert!(refusal.to_string().contains(&key), "incomplete message: {refusal}");
    release(&guard).await;
}

async fn waiter_acquires_after_a_release(t: Test, mode: Mode) {
    let a = t.client().await;
    let b = t.client().await;
    for waiter in [&a, &b] {
        let key = t.key("a");
        let guard = must_acquire(&*a, t.request_with_mode(&key, conflicting_mode(mode))).await;
        let mut waiting = waiter.acquire(t.request_with_mode(&key, mode));
        let early = tokio::time::timeout(Duration::from_millis(300), &mut waiting).await;
        assert!(early.is_err(), "the acquire completed although the key is held");
        release(&guard).await;
        let next =
            within(t.max_wake_latency(), "the waiter acquires after the release", waiting).await;
        release(&next.expect("acquire failed")).await;
    }
}

/// The release comes at a random time. A waiter must retry after subscribing, or it would miss a
/// release just before the subscription.
async fn notification_wakes_a_waiter_without_polling(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client_with("poll_min=30s&poll_max=30s").await;
    let request = || t.request(&key).ttl(t.long_ttl());
    for _ in 0..6 {
        let guard = must_acquire(&*a, request()).await;
        let waiting = tokio::spawn(b.acquire(request()));
        tokio::time::sleep(Duration::from_micros(t.random(0..100_000))).await;
        release(&guard).await;
        let next = within(SLACK * 2, "a notification wakes the waiter", waiting).await;
        release(&next.unwrap().expect("acquire failed")).await;
    }
}

async fn waiter_that_loses_the_race_is_notified_again(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let slow_polling = "poll_min=30s&poll_max=30s";
    let clients = [t.client_with(slow_polling).await, t.client_with(slow_polling).await];
    let request = || t.request(&key).ttl(t.long_ttl());
    for _ in 0..3 {
        let guard = must_acquire(&*a, request()).await;
        let waiting = clients.each_ref().map(|client| {
            let acquire = client.acquire(request());
            tokio::spawn(async move { release(&acquire.await.expect("acquire failed")).await })
        });
        tokio::time::sleep(Duration::from_micros(t.random(0..100_000))).await;
        release(&guard).await;
        for next in waiting {
            within(SLACK * 4, "both waiters are notified in turn", next).await.unwrap();
        }
    }
}

async fn waits_without_a_limit(t: Test) {
    let a = t.client().await;
    let b = t.client().await;
    let variants: [fn(Request) -> Request; 2] =
        [Request::wait_forever, |request| request.timeout(Duration::MAX)];
    for unlimited in variants {
        let key = t.key("a");
        let guard = must_acquire(&*a, t.request(&key)).await;
        let waiting = b.acquire(unlimited(t.short_request(&key)));
        let hold = async {
            tokio::time::sleep(t.short_ttl() * 2).await;
            release(&guard).await;
        };
        let both = async { tokio::join!(waiting, hold) };
        let (next, ()) =
            within(t.short_ttl() * 2 + t.max_wake_latency(), "the unlimited wait ends", both).await;
        release(&next.expect("acquire failed")).await;
    }
}

async fn wait_is_not_limited_by_the_ttl(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.short_request(&key).ttl(t.short_ttl() * 5)).await;
    let waiting = b.acquire(t.short_request(&key));
    let hold = async {
        tokio::time::sleep(t.short_ttl() * 3).await;
        release(&guard).await;
        now()
    };
    let (next, released) = tokio::join!(waiting, hold);
    let after = now().since(released);
    check_elapsed(after, t.max_wake_latency(), "the waiter acquires after the release");
    release(&next.expect("a wait longer than the waiter's TTL failed")).await;
}

async fn grant_after_a_long_wait_has_a_full_ttl(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.request(&key)).await;
    let waiting = b.acquire(t.short_request(&key).renew(false));
    let hold = async {
        tokio::time::sleep(t.short_ttl() * 2).await;
        let released = now();
        release(&guard).await;
        released
    };
    let (next, released) = tokio::join!(waiting, hold);
    let next = next.expect("acquire failed");
    let min = t.short_ttl() * 3 / 4 - t.short_ttl() / 100;
    assert_valid_for(&next, released, min);
    tokio::time::sleep(t.short_ttl() / 2).await;
    // After a delay, the claim may have expired legitimately.
    let rival = a.try_acquire(t.request(&key)).await.expect("try_acquire failed");
    assert_safe!(rival.is_none() || !next.is_held(), "two holders after half of the TTL");
}

async fn long_idle_waiter_still_acquires(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.request(&key)).await;
    let waiting = tokio::spawn(b.acquire(t.short_request(&key)));
    tokio::time::sleep(t.short_ttl() * 6).await;
    assert!(
        guard.is_held() && !waiting.is_finished(),
        "the wait or the claim ended early; the holder's loss(): {:?}",
        guard.loss()
    );
    release(&guard).await;
    let next =
        within(t.max_wake_latency(), "the waiter acquires after waiting for 6 TTLs", waiting).await;
    release(&next.unwrap().expect("acquire failed")).await;
}

async fn timeouts_in_a_row(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.request(&key)).await;
    for _ in 0..60 {
        let wait = Duration::from_millis(t.random(0..20));
        expect_not_acquired(
            b.acquire(t.request(&key).ttl(t.long_ttl()).timeout(wait)).await,
            "an acquire of a held key",
        );
    }
    let core = b.core().clone();
    eventually(CLEANUP_LIMIT, "timed-out waiters leave the queue", || core.waiting() == 0).await;
    release(&guard).await;
    let next = b.acquire(t.request(&key));
    release(&within(SLACK * 2, "no waiter is left", next).await.expect("acquire failed")).await;
}

async fn every_waiter_of_every_client_acquires(t: Test) {
    let key = t.key("a");
    let clients = t.clients(5).await;
    let guard = must_acquire(&*clients[0], t.request(&key)).await;
    let waiters: Vec<_> = (0..20)
        .map(|n| {
            let client = Arc::clone(&clients[n % 5]);
            let request = t.request(&key);
            let request = request.timeout(Duration::from_secs(40));
            tokio::spawn(async move { release(&must_acquire(&*client, request).await).await })
        })
        .collect();
    tokio::time::sleep(Duration::from_millis(200)).await;
    release(&guard).await;
    for waiter in waiters {
        waiter.await.expect("a waiter panicked");
    }
}

async fn default_wait_from_the_url(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client_with("timeout=200ms").await;
    let guard = must_acquire(&*a, t.request(&key)).await;
    let refusal = expect_not_acquired(b.acquire(key.as_str()).await, "an acquire of a held key");
    let waited = refusal.waited;
    // The upper bound is the default timeout.
    let min = Duration::from_millis(200);
    let max = Duration::from_secs(5);
    assert!(waited >= min && waited < max, "`timeout=200ms`, waited {waited:?}");
    release(&guard).await;
}

async fn error_reports_a_claim_of_the_same_client(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    release(&must_acquire(&*b, t.request(&key)).await).await;
    let guard = must_acquire(&*a, t.request(&key)).await;
    for (client, is_holder) in [(&a, true), (&b, false)] {
        let refusal = client.acquire(t.request(&key).timeout(Duration::from_millis(200))).await;
        let refusal = expect_not_acquired(refusal, "an acquire of a held key");
        assert_eq!(refusal.held_by_this_client, is_holder, "{refusal:?}");
        assert_eq!(refusal.to_string().contains("this client"), is_holder, "{refusal}");
    }
    release(&guard).await;
}
