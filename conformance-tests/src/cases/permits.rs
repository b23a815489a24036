//! Semaphore permits: a key has at most `limit` holders.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use lockkit_core::{Error, LockExt, Mode, Request};

use crate::cases::case::case_group;
use crate::fixture::check::{
    assert_busy, assert_excludes, assert_free, assert_safe, expect_error, must_acquire,
    must_try_acquire, release, timed, within,
};
use crate::fixture::context::{SLACK, Test, WAIT_LIMIT};
use crate::fixture::eventually::eventually;
use crate::fixture::simulated::now;
use crate::fixture::timing::check_elapsed;

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "permits";
    grants_permits_up_to_the_limit [Permits];
    concurrency_reaches_but_never_exceeds_the_limit [Permits] heavy safety;
    one_permit_is_a_mutex [Permits];
    released_permit_admits_one_waiter [Permits] safety;
    unrenewed_permit_expires [Permits Expires];
    new_limit_waits_for_the_old_holders [Permits];
    incompatible_mode_is_rejected_immediately [Permits];
    mode_can_change_once_the_key_is_free [Permits];
}

fn limit(n: u32) -> NonZeroU32 {
    NonZeroU32::new(n).expect("zero limit")
}

async fn grants_permits_up_to_the_limit(t: Test) {
    for n in [1, 2, 5] {
        let key = t.key("a");
        let clients = t.clients(3).await;
        let request = || t.short_request(&key).permit(limit(n));
        let mut permits = Vec::new();
        for index in 0..n as usize {
            let why = format!("permit {} of {n}", index + 1);
            permits.push(must_try_acquire(&*clients[index % 3], request(), &why).await);
        }
        for client in &clients {
            assert_excludes(&permits, &**client, request(), &format!("all {n} permits are taken"))
                .await;
        }
        tokio::time::sleep(t.short_ttl() * 3 / 2).await;
        for permit in permits {
            assert!(permit.is_held(), "a permit was not renewed: {:?}", permit.loss());
            release(&permit).await;
        }
    }
}

async fn concurrency_reaches_but_never_exceeds_the_limit(t: Test) {
    let key = t.key("a");
    let clients = t.clients(3).await;
    let holders = Arc::new(AtomicU32::new(0));
    let peak = Arc::new(AtomicU32::new(0));
    let tasks: Vec<_> = (0..15)
        .map(|n| {
            let client = Arc::clone(&clients[n % 3]);
            let holders = Arc::clone(&holders);
            let peak = Arc::clone(&peak);
            let request = t.request(&key).permit(limit(3)).timeout(Duration::from_secs(60));
            tokio::spawn(async move {
                for _ in 0..3 {
                    let permit = must_acquire(&*client, request.clone()).await;
                    let holder_count = holders.fetch_add(1, Ordering::SeqCst) + 1;
                    assert_safe!(holder_count <= 3, "{holder_count} holders of 3 permits");
                    // Hold the permit for longer until three concurrent holders have been observed.
                    // Otherwise a slow store might never reach the limit.
                    let all_used =
                        peak.fetch_max(holder_count, Ordering::SeqCst).max(holder_count) == 3;
                    tokio::time::sleep(Duration::from_millis(if all_used { 5 } else { 100 })).await;
                    holders.fetch_sub(1, Ordering::SeqCst);
                    release(&permit).await;
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.expect("more holders than permits");
    }
    assert_eq_unless_starved!(peak.load(Ordering::SeqCst), 3, "the permits were never all in use");
}

async fn one_permit_is_a_mutex(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let request = || t.request(&key).permit(limit(1));
    let permit = must_acquire(&*a, request()).await;
    assert_busy(&*b, request(), "the only permit is taken").await;
    assert_busy(&*a, request(), "the only permit is taken").await;
    release(&permit).await;
    assert_free(&*b, request(), "the only permit is free").await;
}

async fn released_permit_admits_one_waiter(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let request = || t.request(&key).permit(limit(2));
    let first = must_acquire(&*a, request()).await;
    let second = must_acquire(&*a, request()).await;
    let mut one = tokio::spawn(b.acquire(request()));
    let mut two = tokio::spawn(b.acquire(request()));
    tokio::time::sleep(Duration::from_millis(150)).await;
    assert_unless_starved!(
        !one.is_finished() && !two.is_finished(),
        "three holders of two permits"
    );
    release(&first).await;
    let next = within(t.max_wake_latency(), "one waiter acquires the released permit", async {
        tokio::select! { next = &mut one => (next, two), next = &mut two => (next, one) }
    });
    let (next, mut other) = next.await;
    let early = tokio::time::timeout(Duration::from_millis(150), &mut other).await;
    assert_unless_starved!(early.is_err(), "two waiters acquired one released permit");
    release(&second).await;
    let last =
        within(t.max_wake_latency(), "the other waiter acquires the second permit", other).await;
    release(&next.unwrap().expect("failed to acquire a permit")).await;
    release(&last.unwrap().expect("failed to acquire a permit")).await;
}

async fn unrenewed_permit_expires(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let request = || t.short_request(&key).permit(limit(2));
    let unrenewed = must_acquire(&*a, request().renew(false)).await;
    let start = now();
    let renewed = must_acquire(&*a, request()).await;
    let next = must_acquire(&*b, request()).await;
    let after = now().since(start);
    check_elapsed(after, t.short_ttl() + t.granularity() + SLACK, "an unrenewed permit expires");
    assert!(!unrenewed.is_held() && renewed.is_held());
    assert_excludes([&renewed, &next], &*a, request(), "both permits are held").await;
    release(&renewed).await;
    release(&next).await;
}

/// Asserts that requests in an incompatible mode fail immediately, despite a long timeout.
async fn assert_rejected_immediately(t: &Test, requests: &[Request]) {
    let client = t.client().await;
    for request in requests {
        let with_long_wait = request.clone().timeout(Duration::from_secs(10));
        let (took, result) = timed(client.acquire(with_long_wait)).await;
        let refusal =
            expect_error(result, &format!("{request:?} on a key held in an incompatible mode"));
        let is_configuration_error = matches!(refusal, Error::Configuration(_));
        assert!(is_configuration_error, "not a configuration error: {refusal:?}");
        assert!(took < Duration::from_secs(5), "the error was returned only after {took:?}");
    }
}

async fn new_limit_waits_for_the_old_holders(t: Test) {
    let key = t.key("a");
    let old = t.client().await;
    let new = t.faulty().await;
    let permit = must_acquire(&*old, t.request(&key).permit(limit(3))).await;
    for (n, timeout) in [(1, Duration::ZERO), (4, Duration::ZERO), (2, Duration::from_secs(2))] {
        let request = t.request(&key).permit(limit(n)).timeout(timeout);
        let (took, result) = timed(new.acquire(request)).await;
        let refusal = expect_error(result, "a permit with another limit");
        assert!(matches!(refusal, Error::Configuration(_)), "{refusal:?}");
        assert!(took >= timeout, "gave up after {took:?} of {timeout:?}");
    }
    let sent = new.log().len();
    let finish_rollout = async {
        eventually(WAIT_LIMIT, "the new caller retries", || new.log().len() > sent + 1).await;
        release(&permit).await;
    };
    let (next, ()) = tokio::join!(new.acquire(t.request(&key).permit(limit(5))), finish_rollout);
    release(&next.expect("the old holder has left")).await;
}

async fn incompatible_mode_is_rejected_immediately(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let permit = must_acquire(&*a, t.request(&key).permit(limit(3))).await;
    let mut others = vec![t.request(&key)];
    if t.capabilities().shared {
        others.push(t.request(&key).shared());
    }
    assert_rejected_immediately(&t, &others).await;
    release(&permit).await;
    let guard = must_acquire(&*a, t.request(&key)).await;
    assert_rejected_immediately(&t, &[t.request(&key).permit(limit(3))]).await;
    release(&guard).await;
}

async fn mode_can_change_once_the_key_is_free(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let modes = [
        Mode::Permit { limit: limit(3) },
        Mode::Exclusive,
        Mode::Permit { limit: limit(5) },
        Mode::Permit { limit: limit(1) },
        Mode::Exclusive,
    ];
    for (mode, client) in modes.into_iter().zip([&a, &b].into_iter().cycle()) {
        let guard = must_acquire(&**client, t.request_with_mode(&key, mode)).await;
        assert_eq!(guard.mode(), mode);
        release(&guard).await;
    }
}
