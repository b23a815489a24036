//! Expiry: a holder or waiter that disappears does not block the key indefinitely.

use std::time::Duration;

use lockkit_core::{Error, LeaseKind, LockExt, Mode, Request};

use super::cancel::CLEANUP_LIMIT;
use crate::cases::case::{case_group, conflicting_mode};
use crate::fixture::check::{
    assert_busy, assert_excludes, assert_free, assert_safe, expect_error, must_acquire, release,
    sleep_until, timed, within,
};
use crate::fixture::child::{ChildRequest, Instruction};
use crate::fixture::context::{OP_TIMEOUT, SLACK, Test, WAIT_LIMIT};
use crate::fixture::simulated::now;
use crate::fixture::timing::{check_elapsed, stretched, unstalled};
use crate::util::parse_url;

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "expiry";
    unrenewed_claim_expires_after_its_ttl(modes) [Expires];
    no_takeover_before_the_deadline [Expires] safety;
    killed_holder_frees_the_key(modes) [Processes];
    killed_holder_leaves_nothing_in_the_store(modes) [Processes] safety;
    killed_in_any_phase [Processes];
    killed_waiter_loses_its_queue_position [Processes];
    ttl_of_the_holder_applies [Expires];
    every_claim_has_a_ttl;
    ttl_below_the_minimum_is_raised;
    ttl_from_url_or_request_is_renewed;
}

async fn unrenewed_claim_expires_after_its_ttl(t: Test, mode: Mode) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.short_request_with_mode(&key, mode).renew(false)).await;
    let granted = now();
    let rival = must_acquire(&*b, t.short_request_with_mode(&key, conflicting_mode(mode))).await;
    let after = now().since(granted);
    let limit = t.short_ttl() + t.granularity() + SLACK;
    check_elapsed(after, limit, "an unrenewed claim expires");
    assert_safe!(!guard.is_held(), "two holders");
    release(&rival).await;
}

async fn no_takeover_before_the_deadline(t: Test) {
    let a = t.warm_client(t.short_ttl()).await;
    let b = t.warm_client(t.short_ttl()).await;
    for round in 0..3 {
        let key = t.key("a");
        let guard = must_acquire(&*a, t.short_request(&key).renew(false)).await;
        let deadline = guard.deadline().expect("the claim is not held");
        assert_busy(&*b, t.short_request(&key), "the lease has just started").await;
        // Try continuously from shortly before the deadline.
        sleep_until(deadline - t.short_ttl() / 6).await;
        let rival = loop {
            if let Some(rival) =
                b.try_acquire(t.short_request(&key)).await.expect("try_acquire failed")
            {
                break rival;
            }
            tokio::task::yield_now().await;
        };
        let early = deadline.since(now());
        assert_safe!(
            early.is_zero(),
            "round {round}: the rival acquired {early:?} before the deadline"
        );
        assert_safe!(!guard.is_held(), "round {round}: two holders");
        release(&rival).await;
    }
}

async fn killed_holder_frees_the_key(t: Test, mode: Mode) {
    let key = t.key("a");
    let b = t.warm_client(t.short_ttl()).await;
    let mut child = t.child().await;
    let mut request = t.child_request(&key);
    request.mode = mode;
    let requested = now();
    child.acquire("a", request).await;
    child.kill().await;
    let killed = now();
    let rival = must_acquire(&*b, t.short_request_with_mode(&key, conflicting_mode(mode))).await;
    let after = now().since(killed);
    // A database notices a closed connection immediately and frees its locks.
    if t.capabilities().lease != LeaseKind::Connection {
        let held = now().since(requested);
        let minimum = t.lease_validity(t.short_ttl()) * 9 / 10;
        assert_safe!(held >= minimum, "the killed holder's lease ended after only {held:?}");
    }
    let limit = t.short_ttl() + t.granularity() + SLACK;
    check_elapsed(after, limit, "the claim of a killed holder expires");
    release(&rival).await;
}

/// The acquire request must set an expiry on everything that it stores, because this holder never
/// renews and no other client touches its keys.
async fn killed_holder_leaves_nothing_in_the_store(t: Test, mode: Mode) {
    let mut child = t.child().await;
    // The pause gives deferred writes of the earlier claims time to happen.
    for pause in [t.short_ttl() / 2, Duration::ZERO] {
        // A backend may store claims with an owner in a different format, so test both kinds.
        for owner in [None, Some("job-7".to_owned())] {
            let key = t.key("a");
            child
                .acquire(&key, ChildRequest { mode, owner, renew: false, ..t.child_request(&key) })
                .await;
        }
        tokio::time::sleep(pause).await;
    }
    child.kill().await;
    t.wait_for_expiry().await;
    let (took, leftovers) = timed(t.subject().leftovers_after_sweep(&parse_url(t.url()))).await;
    assert_unless_starved!(
        leftovers.is_empty(),
        "a killed holder left data behind:\n{}",
        leftovers.join("\n")
    );
    assert_unless_starved!(
        unstalled(took) < stretched(CLEANUP_LIMIT),
        "the data of a killed holder outlived its TTL by {took:?}"
    );
}

async fn killed_in_any_phase(t: Test) {
    let client = t.client().await;
    for round in 0..6 {
        let key = t.key("a");
        let mut child = t.child().await;
        if round % 2 == 0 {
            child.send(Instruction::Churn { id: "a".into(), request: t.child_request(&key) }).await;
            child.wait_for("a", "round", WAIT_LIMIT).await;
            tokio::time::sleep(Duration::from_micros(t.random(0..20_000))).await;
        } else {
            child.acquire("a", t.child_request(&key)).await;
            // Kill the child around its first renewal.
            let first_renewal = t.short_ttl() / 3 + Duration::from_micros(t.random(0..10_000));
            tokio::time::sleep(first_renewal - Duration::from_millis(5)).await;
        }
        child.kill().await;
        let killed = now();
        let guard = must_acquire(&*client, t.short_request(&key)).await;
        let after = now().since(killed);
        let limit = t.short_ttl() + t.granularity() + SLACK;
        check_elapsed(
            after,
            limit,
            format_args!("round {round}: the claim of a killed holder expires"),
        );
        release(&guard).await;
    }
}

async fn killed_waiter_loses_its_queue_position(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let mut child = t.child().await;
    let guard = must_acquire(&*a, t.request(&key)).await;
    child.send(Instruction::Acquire { id: "w".into(), request: t.child_request(&key) }).await;
    // The child does not report that it is waiting. Allow time for its first request.
    tokio::time::sleep(Duration::from_millis(200)).await;
    child.kill().await;
    release(&guard).await;
    let limit = t.short_ttl() + t.granularity() + SLACK;
    let next = within(
        limit,
        "the waiter behind a killed waiter acquires",
        must_acquire(&*b, t.short_request(&key)),
    )
    .await;
    release(&next).await;
}

async fn ttl_of_the_holder_applies(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.short_request(&key).ttl(t.short_ttl() * 4).renew(false)).await;
    let deadline = guard.deadline().expect("the claim is not held");
    let rival = must_acquire(&*b, t.short_request(&key).ttl(t.short_ttl())).await;
    assert_safe!(now() >= deadline, "the waiter's shorter TTL ended the holder's claim");
    release(&rival).await;
}

async fn every_claim_has_a_ttl(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let guard = must_acquire(&*client, Request::new(&key)).await;
    let remaining = guard.remaining();
    let default_ttl = Duration::from_secs(30);
    let minimum = t.lease_validity(default_ttl) * 5 / 6;
    assert!(
        remaining > minimum && remaining <= default_ttl,
        "the default TTL is 30 s, not {remaining:?}"
    );
    release(&guard).await;
    let zero = expect_error(
        client.acquire(t.short_request(&key).ttl(Duration::ZERO)).await,
        "a TTL of zero",
    );
    assert!(matches!(zero, Error::Configuration(_)), "a TTL of zero: {zero:?}");
}

async fn ttl_below_the_minimum_is_raised(t: Test) {
    let client = t.client().await;
    let minimum = t.capabilities().smallest_ttl;
    let warnings =
        || client.core().warnings().iter().filter(|text| text.contains("raised")).count();
    for (ttl, expected_warnings) in [(minimum, 0), (minimum / 2, 1), (Duration::from_nanos(1), 1)] {
        let guard = must_acquire(&*client, t.request(&t.key("a")).ttl(ttl)).await;
        // A busy machine can lose a lease this short.
        let granted = guard.granted_ttl();
        assert!(granted.is_none_or(|granted| granted >= minimum), "{ttl:?} got {granted:?}");
        assert_eq!(warnings(), expected_warnings, "the warnings after a TTL of {ttl:?}");
    }
}

async fn ttl_from_url_or_request_is_renewed(t: Test) {
    let by_url = t.key("url");
    let by_request = t.key("request");
    let other = t.client().await;
    let client = t.client_with(&format!("ttl={}ms", t.short_ttl().as_millis())).await;
    let first = must_acquire(&*client, Request::new(&by_url).op_timeout(OP_TIMEOUT)).await;
    assert!(first.remaining() <= t.short_ttl(), "`ttl=` in the URL was ignored");
    let second = must_acquire(&*other, t.short_request(&by_request)).await;
    tokio::time::sleep(t.short_ttl() * 5).await;
    assert!(first.is_held() && second.is_held(), "not renewed for 5 TTLs");
    assert_excludes([&first], &*other, t.short_request(&by_url), "the holder is alive").await;
    release(&first).await;
    release(&second).await;
    assert_free(&*other, t.short_request(&by_url), "the key was released").await;
}
