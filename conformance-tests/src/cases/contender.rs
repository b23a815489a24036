//! The per-claim backend operations (`Contender`), called directly, so that `lockkit-core` does not
//! retry, renew or clean up.
//!
//! `Stage` is the kind of acquire attempt: a single try, a waiter's first attempt, or a later
//! attempt. `linger` leaves a released claim in the store for a given time, to implement
//! `min_hold`.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::{
    Attempt, BootInstant, Contender, Deadline, Error, LockExt, Mode, Released, Renewal, Stage,
};

use crate::cases::case::{case_group, conflicting_mode};
use crate::fixture::check::{
    acquire_within, assert_busy, assert_excludes, assert_free, assert_safe, must_acquire,
    must_try_acquire, release, sleep_until,
};
use crate::fixture::contender::{
    REQUEST_TIMEOUT, contend, earliest_end, expect_busy, expect_grant, expect_linger, send_release,
};
use crate::fixture::context::{Client, SLACK, Test};
use crate::fixture::polls::{Polled, poll_times};
use crate::fixture::simulated::now;
use crate::fixture::timing::{check_elapsed, stretched, unstalled};
use crate::util::latency::GRACE;

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "contender";
    attempt_is_idempotent(modes) safety;
    repeated_attempt_gives_a_full_ttl(modes) [Expires];
    busy_try_leaves_nothing;
    lease_counts_from_before_the_request(modes) safety;
    late_read_of_a_grant_does_not_extend_the_lease [Expires] safety;
    late_read_of_a_renewal_does_not_extend_the_lease [Expires] safety;
    renewal_extends_and_verifies_the_claim(modes) safety;
    renewal_never_creates(modes) safety;
    renewal_of_an_expired_claim_is_gone(modes) [Expires] safety;
    stale_renewal_does_not_affect_the_successor(modes) [Expires] safety;
    abandoned_claim_expires(modes) [Expires];
    release_is_correct_in_every_state(modes) safety;
    stale_release_does_not_affect_the_successor(modes) [Expires] safety;
    linger_keeps_the_key_for_the_given_time [Linger];
    incompatible_mode_is_a_configuration_error [Permits] safety;
    call_dropped_at_each_poll(modes);
}

async fn assert_gone(contender: &mut Box<dyn Contender>, why: &str) {
    let response = contender.renew(Deadline::after(REQUEST_TIMEOUT)).await.expect("renewal failed");
    assert!(
        matches!(response, Renewal::Gone),
        "the renewal should return `Gone` because {why}: {response:?}"
    );
}

async fn attempt_is_idempotent(t: Test, mode: Mode) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let mut contender = contend(&a, t.request_with_mode(&key, mode));
    let (first, _) = expect_grant(&mut contender, Stage::First).await;
    for stage in [Stage::Try, Stage::First, Stage::Wait] {
        let (again, _) = expect_grant(&mut contender, stage).await;
        assert_safe!(
            again >= first,
            "a repeated attempt decreased the fencing token: {again:?} < {first:?}"
        );
    }
    expect_busy(&mut contend(&b, t.request_with_mode(&key, conflicting_mode(mode))), Stage::Try)
        .await;
    assert_eq_unless_starved!(
        send_release(&mut contender).await,
        Released::Freed,
        "one release must free the claim"
    );
    assert_free(&*b, t.request_with_mode(&key, conflicting_mode(mode)), "released once").await;
}

async fn repeated_attempt_gives_a_full_ttl(t: Test, mode: Mode) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.warm_client(t.normal_ttl()).await;
    let mut contender = contend(&a, t.short_request_with_mode(&key, mode));
    let (_, first) = expect_grant(&mut contender, Stage::First).await;
    let granted = now();
    tokio::time::sleep(t.short_ttl() * 3 / 4).await;
    let (_, second) = expect_grant(&mut contender, Stage::Wait).await;
    assert!(second > first + t.short_ttl() / 2, "the repeated attempt did not return a new lease");
    // Check soon after the first lease would have expired, well before the second does.
    let expiry_delay = t.granularity().min(t.short_ttl() / 4) + Duration::from_millis(20);
    sleep_until(granted + t.short_ttl() + expiry_delay).await;
    assert_busy(
        &*b,
        t.request_with_mode(&key, conflicting_mode(mode)),
        "a repeated attempt restarted the TTL",
    )
    .await;
    assert_eq!(send_release(&mut contender).await, Released::Freed);
}

async fn busy_try_leaves_nothing(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let c = t.client().await;
    let guard = must_acquire(&*a, t.request(&key)).await;
    let mut tried = contend(&b, t.request(&key).ttl(t.long_ttl()));
    expect_busy(&mut tried, Stage::Try).await;
    release(&guard).await;
    assert_free(&*c, t.request(&key), "a refused try leaves no queue entry").await;
    assert_eq!(send_release(&mut tried).await, Released::NotFound);
}

async fn lease_counts_from_before_the_request(t: Test, mode: Mode) {
    let key = t.key("a");
    let client = t.client().await;
    let mut contender = contend(&client, t.request_with_mode(&key, mode));
    let before = now();
    let Attempt::Granted { lease, .. } = contender
        .attempt(Stage::Try, Deadline::after(REQUEST_TIMEOUT))
        .await
        .expect("attempt failed")
    else {
        panic!("a free key was not granted");
    };
    let after = now();
    assert!(before <= lease.sent && lease.sent <= after, "sent at {:?}", lease.sent);
    let before = now();
    let Renewal::Extended(lease) =
        contender.renew(Deadline::after(REQUEST_TIMEOUT)).await.expect("renewal failed")
    else {
        panic!("a held claim was not renewed");
    };
    assert!(before <= lease.sent && lease.sent <= now(), "sent {:?}", lease.sent);
    assert_eq_unless_starved!(send_release(&mut contender).await, Released::Freed);
}

/// The store starts the TTL when it grants the claim. A lease counted from when the client reads
/// the response would outlast the claim.
async fn late_read_of_a_grant_does_not_extend_the_lease(t: Test) {
    read_late(t, false).await;
}

async fn late_read_of_a_renewal_does_not_extend_the_lease(t: Test) {
    read_late(t, true).await;
}

async fn read_late(t: Test, renewal: bool) {
    let a = t.warm_client(t.normal_ttl()).await;
    let b = t.client().await;
    // Backends need different numbers of polls to send a request. Try several counts, so that one
    // run pauses after the request is sent and before its response is read.
    let spawn_check = |polls| {
        let t = t.clone();
        let a = Arc::clone(&a);
        let b = Arc::clone(&b);
        tokio::spawn(async move {
            if let Some((key, end)) = end_of_lease(&t, &a, renewal, polls).await {
                assert_no_grant_before(&t, &b, &key, end).await;
            }
        })
    };
    for task in (1..=6).map(spawn_check).collect::<Vec<_>>() {
        task.await.expect("the lease check failed");
    }
}

/// Reads a response half a TTL late, and returns the key and the reported end of the lease. Returns
/// `None` if the delayed call yields no lease.
async fn end_of_lease(
    t: &Test,
    client: &Client,
    renewal: bool,
    polls: usize,
) -> Option<(String, BootInstant)> {
    let key = t.key("a");
    let mut contender = contend(client, t.short_request(&key));
    let lease = if renewal {
        expect_grant(&mut contender, Stage::Try).await;
        // The first renewal may have to open a connection.
        contender.renew(Deadline::after(REQUEST_TIMEOUT)).await.expect("renewal failed");
        match pause_after_polls(t, contender.renew(Deadline::after(REQUEST_TIMEOUT)), polls).await {
            Ok(Renewal::Extended(lease)) => lease,
            _ => return None,
        }
    } else {
        match pause_after_polls(
            t,
            contender.attempt(Stage::Try, Deadline::after(REQUEST_TIMEOUT)),
            polls,
        )
        .await
        {
            Ok(Attempt::Granted { lease, .. }) => lease,
            _ => return None,
        }
    };
    Some((key, earliest_end(&lease)))
}

async fn pause_after_polls<T>(t: &Test, request: impl Future<Output = T>, polls: usize) -> T {
    let polled = poll_times(request, polls).await;
    tokio::time::sleep(t.short_ttl() / 2).await;
    match polled {
        Polled::Ready(response) => response,
        Polled::Pending(polled) => polled.await,
    }
}

/// Asserts that `client` acquires `key` no earlier than `end`, when the previous holder's lease
/// ends.
async fn assert_no_grant_before(t: &Test, client: &Client, key: &str, end: BootInstant) {
    let next = must_acquire(&**client, t.short_request(key)).await;
    let early = end.since(now());
    assert_safe!(
        early.is_zero(),
        "a rival acquired {early:?} before the reported end of the lease"
    );
    release(&next).await;
}

async fn renewal_extends_and_verifies_the_claim(t: Test, mode: Mode) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.warm_client(t.normal_ttl()).await;
    let mut contender = contend(&a, t.short_request_with_mode(&key, mode));
    expect_grant(&mut contender, Stage::First).await;
    let end = now() + t.short_ttl() * 2;
    while now() < end {
        // Renew often, so that a slow request does not let the claim expire.
        tokio::time::sleep(t.short_ttl() / 6).await;
        let response =
            contender.renew(Deadline::after(REQUEST_TIMEOUT)).await.expect("renewal failed");
        assert_unless_starved!(
            matches!(response, Renewal::Extended(_)),
            "a held claim was not renewed: {response:?}"
        );
        assert_busy(
            &*b,
            t.request_with_mode(&key, conflicting_mode(mode)),
            "the claim was renewed",
        )
        .await;
    }
    assert_eq_unless_starved!(send_release(&mut contender).await, Released::Freed);
    assert_gone(&mut contender, "the claim was released").await;
}

async fn renewal_never_creates(t: Test, mode: Mode) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let mut unsent = contend(&a, t.request_with_mode(&key, mode));
    assert_gone(&mut unsent, "the claim was never acquired").await;
    let mut contender = contend(&a, t.request_with_mode(&key, mode));
    expect_grant(&mut contender, Stage::First).await;
    assert_eq_unless_starved!(send_release(&mut contender).await, Released::Freed);
    assert_gone(&mut contender, "the claim was released").await;
    assert_gone(&mut unsent, "the claim was never acquired").await;
    assert_free(&*b, t.request_with_mode(&key, conflicting_mode(mode)), "the key has no holder")
        .await;
}

async fn renewal_of_an_expired_claim_is_gone(t: Test, mode: Mode) {
    let key = t.key("a");
    let a = t.warm_client(t.normal_ttl()).await;
    let b = t.client().await;
    let mut contender = contend(&a, t.short_request_with_mode(&key, mode));
    expect_grant(&mut contender, Stage::First).await;
    t.wait_for_expiry().await;
    let response = contender.renew(Deadline::after(REQUEST_TIMEOUT)).await.expect("renewal failed");
    let is_gone = matches!(response, Renewal::Gone);
    let failure =
        format!("the renewal should return `Gone` because the claim has expired: {response:?}");
    if t.granularity().is_zero() {
        assert!(is_gone, "{failure}");
    } else {
        // This store ends claims periodically, which a starved server does late.
        assert_unless_starved!(is_gone, "{failure}");
    }
    assert_free(
        &*b,
        t.short_request_with_mode(&key, conflicting_mode(mode)),
        "the claim has expired",
    )
    .await;
    assert_eq!(send_release(&mut contender).await, Released::NotFound);
}

/// Simulates a power failure of the client: nothing renews, releases or cleans up the claim.
async fn abandoned_claim_expires(t: Test, mode: Mode) {
    let key = t.key("a");
    let a = t.warm_client(t.normal_ttl()).await;
    let b = t.warm_client(t.short_ttl()).await;
    let mut abandoned = contend(&a, t.short_request_with_mode(&key, mode));
    let (_, end) = expect_grant(&mut abandoned, Stage::First).await;
    drop(abandoned);
    assert_busy(
        &*b,
        t.short_request_with_mode(&key, conflicting_mode(mode)),
        "the claim has not expired yet",
    )
    .await;
    let next = must_acquire(&*b, t.short_request_with_mode(&key, conflicting_mode(mode))).await;
    let at = now();
    assert_safe!(at >= end, "a rival acquired {:?} before the lease ended", end.since(at));
    let late = at.since(end);
    check_elapsed(late, t.granularity() + SLACK, "an abandoned claim expires");
    release(&next).await;
}

async fn stale_renewal_does_not_affect_the_successor(t: Test, mode: Mode) {
    let key = t.key("a");
    let a = t.warm_client(t.normal_ttl()).await;
    let b = t.client().await;
    let c = t.client().await;
    let mut contender = contend(&a, t.short_request_with_mode(&key, mode));
    expect_grant(&mut contender, Stage::First).await;
    t.wait_for_expiry().await;
    let next = must_try_acquire(
        &*b,
        t.short_request_with_mode(&key, conflicting_mode(mode)).renew(false),
        "the claim has expired",
    )
    .await;
    let start = now();
    let mut third =
        std::pin::pin!(must_acquire(&*c, t.short_request_with_mode(&key, conflicting_mode(mode))));
    let third = loop {
        // Renew repeatedly: a backend that extends the successor's claim then never frees the key.
        assert_gone(&mut contender, "another claim holds the key").await;
        let pause = t.short_ttl() / 4;
        if let Ok(third) = tokio::time::timeout(pause, third.as_mut()).await {
            break third;
        }
    };
    assert_safe!(!next.is_held(), "two holders");
    let after = now().since(start);
    let limit = t.short_ttl() + t.granularity() + stretched(SLACK + Duration::from_secs(1));
    assert_unless_starved!(
        unstalled(after) <= limit,
        "a stale renewal extended the successor's claim to {after:?}"
    );
    release(&third).await;
}

async fn release_is_correct_in_every_state(t: Test, mode: Mode) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let mut contender = contend(&a, t.request_with_mode(&key, mode).ttl(t.long_ttl()));
    assert_eq!(
        send_release(&mut contender).await,
        Released::NotFound,
        "the claim was never acquired"
    );
    let holder = must_acquire(&*b, t.request_with_mode(&key, conflicting_mode(mode))).await;
    expect_busy(&mut contender, Stage::First).await;
    send_release(&mut contender).await;
    expect_busy(&mut contender, Stage::Wait).await;
    send_release(&mut contender).await;
    assert_unless_starved!(holder.is_held());
    assert_busy(
        &*a,
        t.request_with_mode(&key, conflicting_mode(mode)),
        "only a waiter was released",
    )
    .await;
    release(&holder).await;
    assert_free(&*b, t.request_with_mode(&key, conflicting_mode(mode)), "no waiter is left").await;
    expect_grant(&mut contender, Stage::First).await;
    assert_eq_unless_starved!(
        send_release(&mut contender).await,
        Released::Freed,
        "the claim was held"
    );
    assert_eq!(
        send_release(&mut contender).await,
        Released::NotFound,
        "the claim was already released"
    );
}

async fn stale_release_does_not_affect_the_successor(t: Test, mode: Mode) {
    let key = t.key("a");
    let a = t.warm_client(t.normal_ttl()).await;
    let b = t.client().await;
    let c = t.client().await;
    let mut contender = contend(&a, t.short_request_with_mode(&key, mode));
    expect_grant(&mut contender, Stage::First).await;
    t.wait_for_expiry().await;
    let next = must_try_acquire(
        &*b,
        t.short_request_with_mode(&key, conflicting_mode(mode)),
        "the claim has expired",
    )
    .await;
    assert_eq!(send_release(&mut contender).await, Released::NotFound, "the claim has expired");
    assert_excludes(
        [&next],
        &*c,
        t.short_request_with_mode(&key, conflicting_mode(mode)),
        "only a stale claim was released",
    )
    .await;
    tokio::time::sleep(t.short_ttl()).await;
    assert_unless_starved!(
        next.is_held(),
        "a stale release freed the successor's claim: {:?}",
        next.loss()
    );
    release(&next).await;
}

async fn linger_keeps_the_key_for_the_given_time(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.warm_client(t.short_ttl()).await;
    let mut contender = contend(&a, t.short_request(&key));
    expect_grant(&mut contender, Stage::First).await;
    let linger = t.short_ttl() * 2;
    let start = now();
    assert_eq!(expect_linger(&mut contender, linger).await, Released::Freed);
    tokio::time::sleep(t.short_ttl() * 7 / 6).await;
    assert_busy(&*b, t.short_request(&key), "the claim is lingering").await;
    let limit = t.short_ttl() * 5 / 6 + t.granularity() + SLACK;
    let next =
        acquire_within(&*b, t.short_request(&key), limit, "the lingering claim expires").await;
    let after = now().since(start);
    assert_safe!(after + Duration::from_millis(5) >= linger, "free after {after:?} of {linger:?}");
    assert_eq!(
        contender.linger(linger, Deadline::after(REQUEST_TIMEOUT)).await.expect("request failed"),
        Some(Released::NotFound)
    );
    assert!(next.is_held());
    release(&next).await;
}

async fn incompatible_mode_is_a_configuration_error(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.request(&key)).await;
    let three = std::num::NonZeroU32::new(3).expect("zero limit");
    let mut other = contend(&b, t.request(&key).permit(three));
    for stage in [Stage::Try, Stage::First, Stage::Wait] {
        let response = other.attempt(stage, Deadline::after(REQUEST_TIMEOUT)).await;
        let refused = matches!(response, Err(Error::Configuration(_)));
        assert_unless_starved!(
            refused,
            "expected a configuration error for a permit on an exclusive key: {response:?}"
        );
    }
    send_release(&mut other).await;
    release(&guard).await;
}

/// A dropped attempt has an unknown outcome. The following release must remove any claim it made.
async fn call_dropped_at_each_poll(t: Test, mode: Mode) {
    // All rounds use one key, so that anything left by one round also blocks the next.
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    // Open the connections first, so that the polls below cover the attempt itself.
    release(&must_acquire(&*a, t.request_with_mode(&key, mode)).await).await;
    for polls in 0..100 {
        let mut contender = contend(&a, t.request_with_mode(&key, mode).ttl(t.long_ttl()));
        let attempt =
            poll_times(contender.attempt(Stage::First, Deadline::after(REQUEST_TIMEOUT)), polls)
                .await
                .cancel();
        // Continue after an error, such as a briefly exhausted pool.
        let done = matches!(attempt, Some(Ok(Attempt::Granted { .. })));
        drop(attempt);
        send_release(&mut contender).await;
        let why = format!("an attempt dropped after {polls} polls was not released");
        // A request that was in flight must not create the claim after the release.
        tokio::time::sleep(Duration::from_millis(10)).await;
        let next = b.acquire(t.request_with_mode(&key, conflicting_mode(mode)).timeout(GRACE));
        let next = next.await.unwrap_or_else(|e| panic!("{why}: {e}"));
        release(&next).await;
        if done {
            return;
        }
    }
    panic!("not granted within 100 polls");
}
