//! Forced release removes only the selected holder, which detects the loss within TTL/3.

use lockkit_core::{Error, Guard, LockExt, LossReason, Mode, Token, Which};

use crate::cases::case::{case_group, conflicting_mode};
use crate::fixture::check::{
    assert_excludes, assert_free, assert_safe, expect_lost, must_acquire, must_try_acquire,
    release, within,
};
use crate::fixture::context::{Client, SLACK, Test};
use crate::fixture::simulated::now;
use crate::fixture::timing::{stretched, unstalled};
use std::time::Duration;

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "forced";
    loss_is_reported_within_a_third_of_the_ttl(modes) [ForcedRelease];
    key_is_free_at_once [ForcedRelease];
    free_key_has_nothing_to_release [ForcedRelease];
    by_token [ForcedRelease];
    by_fencing_token [ForcedRelease Fenced];
    stale_release_does_not_affect_the_successor(modes) [ForcedRelease] safety;
    stale_renewal_does_not_affect_the_successor(modes) [ForcedRelease Expires];
    renewal_does_not_recreate [ForcedRelease] safety;
    loss_is_final_after_reacquiring [ForcedRelease];
    reacquired_key_is_renewed [ForcedRelease];
    one_reader_of_two [ForcedRelease Shared];
    waiter_acquires_afterwards [ForcedRelease];
}

async fn force(client: &Client, guard: &Guard, which: Which) -> bool {
    client.force_release(guard.key(), which).await.expect("force_release failed")
}

async fn assert_loss_reported(t: &Test, guard: &Guard) {
    let lost = within(t.short_ttl() / 3 + SLACK, "the loss is reported", guard.lost()).await;
    assert_unless_starved!(
        matches!(lost.reason, LossReason::Gone),
        "the reason is not `Gone`: {lost:?}"
    );
    assert!(!guard.is_held(), "still held after the loss was reported");
}

async fn loss_is_reported_within_a_third_of_the_ttl(t: Test, mode: Mode) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.short_request_with_mode(&key, mode)).await;
    assert!(force(&b, &guard, Which::Whoever).await, "force_release found no holder");
    assert_loss_reported(&t, &guard).await;
    expect_lost(guard.release().await, "the release after a forced release");
}

async fn key_is_free_at_once(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.request(&key).ttl(t.long_ttl())).await;
    force(&b, &guard, Which::Whoever).await;
    let next = must_try_acquire(&*b, t.request(&key), "the key was force-released").await;
    release(&next).await;
    drop(guard);
}

async fn free_key_has_nothing_to_release(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let guard = must_acquire(&*a, t.request(&key)).await;
    release(&guard).await;
    for which in [Which::Whoever, Which::Token(guard.token())] {
        assert!(!force(&a, &guard, which).await, "{which:?} matched a holder of a free key");
    }
    let by_fencing_token = a.force_release(guard.key(), Which::Fence(1)).await;
    if guard.fence().is_some() {
        assert!(
            !by_fencing_token.expect("request failed"),
            "a fencing token matched a holder of a free key"
        );
    } else {
        assert!(matches!(by_fencing_token, Err(Error::Unsupported(_))), "{by_fencing_token:?}");
    }
}

async fn by_token(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.short_request(&key)).await;
    assert!(!force(&b, &guard, Which::Token(Token::new())).await, "an unrelated token matched");
    assert_excludes([&guard], &*b, t.short_request(&key), "the forced release named another token")
        .await;
    assert!(
        force(&b, &guard, Which::Token(guard.token())).await,
        "the holder's token did not match"
    );
    assert_loss_reported(&t, &guard).await;
}

async fn by_fencing_token(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let old = must_acquire(&*a, t.short_request(&key)).await;
    release(&old).await;
    let guard = must_acquire(&*a, t.short_request(&key)).await;
    let [old, new] =
        [&old, &guard].map(|guard| Which::Fence(guard.fence().expect("no fencing token")));
    assert!(!force(&b, &guard, old).await, "the previous claim's fencing token matched");
    assert_excludes(
        [&guard],
        &*b,
        t.short_request(&key),
        "the forced release named another fencing token",
    )
    .await;
    assert!(force(&b, &guard, new).await, "the holder's fencing token did not match");
    assert_loss_reported(&t, &guard).await;
}

async fn stale_release_does_not_affect_the_successor(t: Test, mode: Mode) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let c = t.client().await;
    // With the long TTL, no renewal detects the loss before the release.
    let guard = must_acquire(&*a, t.short_request_with_mode(&key, mode).ttl(t.long_ttl())).await;
    force(&b, &guard, Which::Whoever).await;
    let next = must_try_acquire(
        &*b,
        t.short_request_with_mode(&key, conflicting_mode(mode)),
        "the key was force-released",
    )
    .await;
    // The holder has not detected the loss yet, so either result is valid.
    let _ = guard.release().await;
    assert_excludes(
        [&next],
        &*c,
        t.short_request_with_mode(&key, conflicting_mode(mode)),
        "only a stale holder released",
    )
    .await;
    tokio::time::sleep(t.short_ttl()).await;
    assert_unless_starved!(next.is_held(), "a stale holder freed its successor's claim");
    release(&next).await;
}

async fn stale_renewal_does_not_affect_the_successor(t: Test, mode: Mode) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let c = t.client().await;
    let guard = must_acquire(&*a, t.short_request_with_mode(&key, mode)).await;
    force(&b, &guard, Which::Whoever).await;
    let request = t.short_request_with_mode(&key, conflicting_mode(mode)).renew(false);
    let next = must_try_acquire(&*b, request, "the key was force-released").await;
    let start = now();
    assert_loss_reported(&t, &guard).await;
    let third = must_acquire(&*c, t.short_request_with_mode(&key, conflicting_mode(mode))).await;
    let after = now().since(start);
    let limit = t.short_ttl() + t.granularity() + stretched(SLACK + Duration::from_secs(1));
    assert!(
        unstalled(after) <= limit,
        "a stale holder renewed its successor's claim: free after {after:?}"
    );
    assert_safe!(!next.is_held(), "two holders");
    release(&third).await;
}

async fn renewal_does_not_recreate(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.short_request(&key)).await;
    force(&b, &guard, Which::Whoever).await;
    assert_loss_reported(&t, &guard).await;
    assert_free(&*b, t.short_request(&key), "a renewal must not create the claim again").await;
}

async fn loss_is_final_after_reacquiring(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.short_request(&key)).await;
    force(&b, &guard, Which::Whoever).await;
    assert_loss_reported(&t, &guard).await;
    let again = must_acquire(&*a, t.short_request(&key)).await;
    tokio::time::sleep(t.short_ttl()).await;
    assert_safe!(!guard.is_held() && guard.loss().is_some(), "a lost guard became held again");
    within(SLACK, "lost() resolves again", guard.lost()).await;
    expect_lost(guard.release().await, "the release after a loss");
    assert!(again.is_held(), "releasing a lost guard ended the next claim");
    release(&again).await;
}

async fn reacquired_key_is_renewed(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let first = must_acquire(&*a, t.short_request(&key)).await;
    force(&b, &first, Which::Whoever).await;
    assert_loss_reported(&t, &first).await;
    drop(first);
    let second = must_acquire(&*a, t.short_request(&key)).await;
    for _ in 0..10 {
        tokio::time::sleep(t.short_ttl() / 2).await;
        assert_excludes(
            [&second],
            &*b,
            t.short_request(&key),
            "the key was reacquired after a loss",
        )
        .await;
    }
    assert!(second.is_held(), "not renewed: {:?}", second.loss());
    release(&second).await;
}

async fn one_reader_of_two(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let first = must_acquire(&*a, t.short_request(&key).shared()).await;
    let second = must_acquire(&*b, t.short_request(&key).shared()).await;
    assert!(
        force(&b, &first, Which::Token(first.token())).await,
        "the reader's token did not match"
    );
    assert_loss_reported(&t, &first).await;
    tokio::time::sleep(t.short_ttl()).await;
    assert!(second.is_held(), "the other reader was also removed");
    assert_excludes([&second], &*a, t.short_request(&key), "the other reader still holds the key")
        .await;
    release(&second).await;
}

async fn waiter_acquires_afterwards(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.short_request(&key).ttl(t.long_ttl())).await;
    let waiter = b.acquire(t.short_request(&key));
    let force_later = async {
        tokio::time::sleep(t.short_ttl() / 4).await;
        force(&b, &guard, Which::Whoever).await;
    };
    let (next, ()) = within(
        t.short_ttl() + t.max_wake_latency(),
        "the waiter acquires after a forced release",
        async { tokio::join!(waiter, force_later) },
    )
    .await;
    release(&next.expect("acquire failed")).await;
}
