//! Only the holder can release a claim. A stale guard cannot affect its successor.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::{LockExt, Mode};

use crate::cases::case::{case_group, conflicting_mode};
use crate::fixture::check::{
    assert_busy, assert_excludes, assert_free, expect_lost, must_acquire, release, sleep_until,
    within,
};
use crate::fixture::context::{Client, Test};

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "ownership";
    stale_release_does_not_affect_the_successor(modes) [Expires];
    stale_drop_does_not_affect_the_successor [Expires] safety;
    release_after_expiry_reports_loss [Expires];
    second_release_changes_nothing;
    concurrent_releases_agree;
    old_guard_cannot_free_the_next_claim safety;
    each_acquire_is_its_own_claim;
    drop_releases(modes);
    panic_and_abort_release;
    guard_outlives_its_client_handle;
}

/// Lets a claim expire and acquires the key from a second client. Returns the first client, its
/// expired guard, the second client and its guard.
async fn expired_with_successor(
    t: &Test,
    key: &str,
    mode: Mode,
) -> (Client, lockkit_core::Guard, Client, lockkit_core::Guard) {
    let a = t.client().await;
    let b = t.client().await;
    let stale = must_acquire(&*a, t.short_request_with_mode(key, mode).renew(false)).await;
    sleep_until(stale.deadline().expect("the claim is not held")).await;
    let next = must_acquire(&*b, t.short_request_with_mode(key, conflicting_mode(mode))).await;
    (a, stale, b, next)
}

async fn stale_release_does_not_affect_the_successor(t: Test, mode: Mode) {
    let key = t.key("a");
    let (_a, stale, _b, next) = expired_with_successor(&t, &key, mode).await;
    expect_lost(stale.release().await, "the release of an expired claim");
    let c = t.client().await;
    assert_excludes(
        [&next],
        &*c,
        t.short_request_with_mode(&key, conflicting_mode(mode)),
        "only a stale guard was released",
    )
    .await;
    tokio::time::sleep(t.short_ttl()).await;
    assert!(next.is_held(), "a stale release ended the successor's claim");
    assert_excludes(
        [&next],
        &*c,
        t.short_request_with_mode(&key, conflicting_mode(mode)),
        "only a stale guard was released",
    )
    .await;
    release(&next).await;
}

async fn stale_drop_does_not_affect_the_successor(t: Test) {
    let key = t.key("a");
    let (_a, stale, b, next) = expired_with_successor(&t, &key, Mode::Exclusive).await;
    drop(stale);
    tokio::time::sleep(t.short_ttl() / 2).await;
    assert_excludes([&next], &*b, t.short_request(&key), "only an expired guard was dropped").await;
    assert_unless_starved!(next.is_held());
    release(&next).await;
}

async fn release_after_expiry_reports_loss(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let guard = must_acquire(&*client, t.short_request(&key).renew(false)).await;
    sleep_until(guard.deadline().expect("the claim is not held")).await;
    expect_lost(guard.release().await, "the release of an expired claim");
    expect_lost(guard.release().await, "the second release");
}

async fn second_release_changes_nothing(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let guard = must_acquire(&*client, t.request(&key)).await;
    release(&guard).await;
    guard.release().await.expect("the second release failed");
    guard.release().await.expect("the third release failed");
    drop(guard);
    assert_free(&*client, t.request(&key), "released three times").await;
}

async fn concurrent_releases_agree(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let guard = Arc::new(must_acquire(&*client, t.request(&key)).await);
    let tasks: Vec<_> = (0..8)
        .map(|_| {
            let guard = Arc::clone(&guard);
            tokio::spawn(async move { guard.release().await })
        })
        .collect();
    for task in tasks {
        task.await.unwrap().expect("a concurrent release failed");
    }
    assert_free(&*client, t.request(&key), "the key was released").await;
}

async fn old_guard_cannot_free_the_next_claim(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let old = must_acquire(&*a, t.request(&key)).await;
    release(&old).await;
    let new = must_acquire(&*a, t.request(&key)).await;
    // The result does not matter, but the release must not affect the new claim.
    let _ = old.release().await;
    drop(old);
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_busy(&*b, t.request(&key), "only an old guard was released again").await;
    assert_unless_starved!(new.is_held());
    release(&new).await;
}

async fn each_acquire_is_its_own_claim(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let first = must_acquire(&*client, t.short_request(&key).renew(false)).await;
    sleep_until(first.deadline().expect("the claim is not held")).await;
    let second = must_acquire(&*client, t.short_request(&key)).await;
    assert_ne!(first.token(), second.token(), "two claims have the same token");
    expect_lost(first.release().await, "the release of the first, expired claim");
    assert_excludes(
        [&second],
        &*client,
        t.short_request(&key),
        "the client's second claim is held",
    )
    .await;
    release(&second).await;
}

async fn drop_releases(t: Test, mode: Mode) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.request_with_mode(&key, mode).ttl(t.long_ttl())).await;
    drop(guard);
    let next = b.acquire(t.request_with_mode(&key, conflicting_mode(mode)));
    let next = within(Duration::from_secs(2), "the drop frees the key", next).await;
    release(&next.expect("acquire failed")).await;
}

async fn panic_and_abort_release(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let request = t.short_request(&key).ttl(t.long_ttl());
    let client = Arc::clone(&a);
    let task_request = request.clone();
    let panicked = tokio::spawn(async move {
        let _guard = must_acquire(&*client, task_request).await;
        std::panic::resume_unwind(Box::new("deliberate panic"));
    });
    assert!(panicked.await.unwrap_err().is_panic());
    let limit = Duration::from_secs(2);
    let next = within(limit, "a panic frees the key", must_acquire(&*b, request.clone())).await;
    release(&next).await;
    let (ready, entered) = tokio::sync::oneshot::channel();
    let client = Arc::clone(&a);
    let task_request = request.clone();
    let aborted = tokio::spawn(async move {
        let _guard = must_acquire(&*client, task_request).await;
        let _ = ready.send(());
        std::future::pending::<()>().await;
    });
    entered.await.expect("the task did not acquire the key");
    aborted.abort();
    let next = within(limit, "an abort frees the key", must_acquire(&*b, request)).await;
    release(&next).await;
}

async fn guard_outlives_its_client_handle(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let guard = must_acquire(&*a, t.short_request(&key)).await;
    drop(a);
    tokio::time::sleep(t.short_ttl() * 2).await;
    assert!(guard.is_held(), "dropping the client handle ended the claim");
    release(&guard).await;
    let b = t.client().await;
    assert_free(&*b, t.short_request(&key), "the key was released").await;
}
