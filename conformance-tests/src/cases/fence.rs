//! Fencing tokens increase with every grant of a key, however the previous claim ended.

use std::num::NonZeroU32;

use lockkit_core::fencing::FenceCheck;
use lockkit_core::{Capability, Error, LockExt, Mode, Which};

use crate::cases::case::case_group;
use crate::fixture::check::{assert_busy, assert_safe, must_acquire, release, sleep_until};
use crate::fixture::context::{Client, Test, close};

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "fence";
    increases_across_releases(modes) [Fenced] safety;
    increases_across_clients [Fenced] safety;
    increases_across_expiry [Fenced Expires] safety;
    increases_across_forced_release [Fenced ForcedRelease] safety;
    increases_across_a_crash [Fenced Processes] safety;
    increases_across_reconnects [Fenced] safety;
    increases_across_failed_attempts [Fenced] safety;
    increases_across_readers_and_writers [Fenced Shared] safety;
    increases_across_incompatible_modes [Fenced Permits] safety;
    each_reader_has_its_own_token [Fenced Shared] safety;
    each_permit_has_its_own_token [Fenced Permits] safety;
    expired_holder_has_a_lower_token [Fenced Expires];
    check_needs_a_token safety;
}

/// The fencing tokens issued for one key, in grant order.
#[derive(Default)]
struct TokenHistory(Vec<u64>);

impl TokenHistory {
    fn add(&mut self, fence: Option<u64>, after: &str) {
        let fence = fence.expect("the backend declares fencing but returned no token");
        let last = self.0.last().copied();
        assert_safe!(
            last.is_none_or(|last| fence > last),
            "the fencing token went from {last:?} to {fence} after {after}"
        );
        self.0.push(fence);
    }

    async fn cycle(&mut self, client: &Client, request: lockkit_core::Request, after: &str) {
        let guard = must_acquire(&**client, request).await;
        self.add(guard.fence(), after);
        release(&guard).await;
    }
}

async fn increases_across_releases(t: Test, mode: Mode) {
    let key = t.key("a");
    let client = t.client().await;
    let mut tokens = TokenHistory::default();
    for _ in 0..30 {
        tokens.cycle(&client, t.request_with_mode(&key, mode), "a release").await;
    }
}

async fn increases_across_clients(t: Test) {
    let key = t.key("a");
    let clients = t.clients(3).await;
    let mut tokens = TokenHistory::default();
    for round in 0..15 {
        let client = &clients[round % clients.len()];
        tokens.cycle(client, t.request(&key), "a release by another client").await;
    }
}

async fn increases_across_expiry(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let mut tokens = TokenHistory::default();
    for _ in 0..2 {
        let guard = must_acquire(&*a, t.short_request(&key).renew(false)).await;
        tokens.add(guard.fence(), "a release");
        tokens.cycle(&b, t.short_request(&key), "an expiry").await;
    }
}

async fn increases_across_forced_release(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let mut tokens = TokenHistory::default();
    for _ in 0..3 {
        let guard = must_acquire(&*a, t.request(&key)).await;
        tokens.add(guard.fence(), "a release");
        b.force_release(guard.key(), Which::Whoever).await.expect("force_release failed");
        tokens.cycle(&b, t.request(&key), "a forced release").await;
    }
}

async fn increases_across_a_crash(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let mut tokens = TokenHistory::default();
    for _ in 0..2 {
        let mut child = t.child().await;
        let granted = child.acquire("a", t.child_request(&key)).await;
        tokens.add(granted.fence(), "a release");
        child.kill().await;
        tokens.cycle(&client, t.request(&key), "a crash").await;
    }
}

async fn increases_across_reconnects(t: Test) {
    let key = t.key("a");
    let mut tokens = TokenHistory::default();
    // The memory store exists only while it has a client, so keep one open.
    let idle = t.client().await;
    for _ in 0..4 {
        let client = t.client().await;
        tokens.cycle(&client, t.request(&key), "a reconnect").await;
        assert_unless_starved!(close(&client).await, "the client did not close");
        drop(client);
        t.tracked(|tracked| tracked.clients.truncate(1));
    }
    drop(idle);
}

async fn increases_across_failed_attempts(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let mut tokens = TokenHistory::default();
    for _ in 0..20 {
        let guard = must_acquire(&*a, t.request(&key)).await;
        tokens.add(guard.fence(), "failed attempts");
        for _ in 0..3 {
            assert_busy(&*b, t.request(&key), "the key is held").await;
        }
        if t.capabilities().inspection {
            let holder = b
                .inspect(guard.key())
                .await
                .expect("request failed")
                .expect("no holder was reported");
            assert_eq_unless_starved!(
                holder.fence,
                guard.fence(),
                "a failed attempt changed the fencing token"
            );
        }
        release(&guard).await;
    }
}

async fn increases_across_readers_and_writers(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let mut tokens = TokenHistory::default();
    for _ in 0..5 {
        tokens.cycle(&client, t.request(&key), "a reader").await;
        tokens.cycle(&client, t.request(&key).shared(), "a writer").await;
    }
}

async fn increases_across_incompatible_modes(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let mut tokens = TokenHistory::default();
    for limit in [3, 1, 2].map(|n| NonZeroU32::new(n).expect("zero limit")) {
        tokens.cycle(&client, t.request(&key), "permits").await;
        tokens.cycle(&client, t.request(&key).owner("me"), "a claim without an owner").await;
        tokens.cycle(&client, t.request(&key).permit(limit), "an exclusive claim").await;
    }
}

async fn each_reader_has_its_own_token(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let mut tokens = TokenHistory::default();
    let mut readers = Vec::new();
    for client in [&a, &b, &a, &b] {
        let reader = must_acquire(&**client, t.request(&key).shared()).await;
        tokens.add(reader.fence(), "another reader");
        readers.push(reader);
    }
    for reader in readers {
        release(&reader).await;
    }
    tokens.cycle(&a, t.request(&key), "readers").await;
}

async fn each_permit_has_its_own_token(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let mut tokens = TokenHistory::default();
    let limit = std::num::NonZeroU32::new(4).expect("zero limit");
    let mut permits = Vec::new();
    for client in [&a, &b, &a, &b] {
        let permit =
            client.permit(t.request(&key), limit).await.expect("failed to acquire a permit");
        tokens.add(permit.fence(), "another permit");
        permits.push(permit);
    }
    for permit in permits {
        release(&permit).await;
    }
}

async fn expired_holder_has_a_lower_token(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let stale = must_acquire(&*a, t.short_request(&key).renew(false)).await;
    sleep_until(stale.deadline().expect("the claim is not held")).await;
    let next = must_acquire(&*b, t.short_request(&key)).await;
    assert_safe!(next.fence() > stale.fence(), "the successor's fencing token is not higher");
    release(&next).await;
}

async fn check_needs_a_token(t: Test) {
    let client = t.client().await;
    let guard = must_acquire(&*client, t.request(&t.key("a"))).await;
    let check = FenceCheck::new(&guard);
    if t.capabilities().has(Capability::Fenced) {
        let token = check.expect("a fenced lock has no check").token();
        assert_eq!(token.try_into().ok(), guard.fence());
    } else {
        assert_safe!(matches!(check, Err(Error::Configuration(_))), "no token, but {check:?}");
    }
    release(&guard).await;
}
