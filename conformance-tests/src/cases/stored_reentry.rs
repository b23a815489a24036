//! Re-entrancy across clients and processes, on stores that record the owner.

use std::time::Duration;

use lockkit_core::{Attempt, Deadline, LockExt, Released, Renewal, Stage};

use crate::cases::case::case_group;
use crate::fixture::check::{
    acquire_within, assert_busy, assert_free, assert_safe, expect_lost, must_acquire,
    must_try_acquire, release, sleep_until, within,
};
use crate::fixture::child::{Child, ChildRequest};
use crate::fixture::contender::{REQUEST_TIMEOUT, contend};
use crate::fixture::context::{SLACK, Test};
use crate::fixture::simulated::now;
use crate::fixture::timing::check_elapsed;

case_group! { "stored_reentry";
    owner_reenters_from_another_client [StoredReentrancy];
    free_after_the_last_client_releases_in_any_order [StoredReentrancy];
    repeated_requests_from_another_client_count_once [StoredReentrancy];
    another_client_bypasses_the_queue [StoredReentrancy];
    rival_acquires_after_the_last_client_releases [StoredReentrancy];
    latest_expiry_across_clients_applies [StoredReentrancy Expires];
    writer_reenters_as_a_reader_from_another_client [StoredReentrancy Shared];
    reader_cannot_upgrade_from_another_client [StoredReentrancy Shared];
    killed_first_process_leaves_the_key_to_the_second [StoredReentrancy Processes Expires];
    killed_second_process_leaves_the_key_to_the_first [StoredReentrancy Processes Expires];
}

async fn owner_reenters_from_another_client(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let c = t.client().await;
    let request = || t.request(&key).owner("job-7");
    let first = must_acquire(&*a, request()).await;
    let second = must_try_acquire(&*b, request(), "the same owner holds the key").await;
    assert_eq!(first.fence(), second.fence(), "re-entry changed the fencing token");
    assert_ne!(first.token(), second.token(), "each client must have its own claim");
    for (remaining, guard) in [(2, &first), (1, &second)] {
        for (why, request) in [
            ("another owner", t.request(&key).owner("job-8")),
            ("an owner that differs in case", t.request(&key).owner("JOB-7")),
            ("a request without an owner", t.request(&key)),
            ("a label equal to the owner", t.request(&key).label("job-7")),
        ] {
            assert_busy(&*c, request, &format!("{why}, while the owner has {remaining} claims"))
                .await;
        }
        assert!(guard.is_held());
        release(guard).await;
    }
    let next = must_try_acquire(&*c, t.request(&key).owner("job-8"), "both have released").await;
    if let (Some(before), Some(after)) = (first.fence(), next.fence()) {
        assert_safe!(
            after > before,
            "the next owner's fencing token {after} is not above {before}"
        );
    }
    assert_busy(&*a, request(), "another owner holds the key").await;
    release(&next).await;
}

async fn free_after_the_last_client_releases_in_any_order(t: Test) {
    let clients = t.clients(3).await;
    let other = t.client().await;
    for order in [[0, 1, 2], [2, 1, 0], [1, 0, 2], [2, 0, 1]] {
        let key = t.key("a");
        let mut guards = Vec::new();
        for client in &clients {
            guards.push(
                must_try_acquire(
                    &**client,
                    t.request(&key).owner("job-7"),
                    "the same owner holds the key",
                )
                .await,
            );
        }
        for (released, index) in order.into_iter().enumerate() {
            assert_busy(&*other, t.request(&key), &format!("{released} of 3 released")).await;
            release(&guards[index]).await;
        }
        assert_free(&*other, t.request(&key), "all three were released").await;
    }
}

/// A client's repeated attempts and releases must not affect the owner's claim in another client.
async fn repeated_requests_from_another_client_count_once(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let c = t.client().await;
    let request = || t.request(&key).owner("job-7");
    let first = must_acquire(&*a, request()).await;
    for _ in 0..3 {
        // Repeat each request, as `lockkit-core` does after a lost response.
        let mut again = contend(&b, request());
        let response = again
            .attempt(Stage::Try, Deadline::after(REQUEST_TIMEOUT))
            .await
            .expect("attempt failed");
        assert!(
            matches!(response, Attempt::Granted { .. }),
            "the owner could not re-enter: {response:?}"
        );
        let response = again
            .attempt(Stage::Wait, Deadline::after(REQUEST_TIMEOUT))
            .await
            .expect("attempt failed");
        assert!(
            matches!(response, Attempt::Granted { .. }),
            "the repeated attempt was refused: {response:?}"
        );
        assert_eq!(
            again.release(Deadline::after(REQUEST_TIMEOUT)).await.expect("release failed"),
            Released::Freed
        );
        for _ in 0..3 {
            assert_eq!(
                again.release(Deadline::after(REQUEST_TIMEOUT)).await.expect("release failed"),
                Released::NotFound
            );
        }
        assert_busy(&*c, t.request(&key), "the owner's first claim is held").await;
        assert!(
            matches!(again.renew(Deadline::after(REQUEST_TIMEOUT)).await, Ok(Renewal::Gone)),
            "the claim was released"
        );
    }
    release(&first).await;
    assert_free(&*c, t.request(&key), "the owner's last claim was released").await;
}

async fn another_client_bypasses_the_queue(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let c = t.client().await;
    let first = must_acquire(&*a, t.request(&key).owner("job-7")).await;
    let waiters = [b.acquire(t.request(&key)), c.acquire(t.request(&key))].map(|waiting| {
        tokio::spawn(async move { release(&waiting.await.expect("acquire failed")).await })
    });
    tokio::time::sleep(Duration::from_millis(150)).await;
    let d = t.client().await;
    let again = || t.request(&key).owner("job-7");
    let second = must_try_acquire(&*d, again(), "re-entry bypasses waiters in other clients").await;
    let third = must_try_acquire(&*b, again(), "re-entry bypasses waiters in its own client").await;
    for guard in [&first, &second, &third] {
        release(guard).await;
    }
    for waiter in waiters {
        within(t.max_wake_latency() * 2, "the waiters acquire", waiter).await.unwrap();
    }
}

async fn rival_acquires_after_the_last_client_releases(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let rival = t.client().await;
    let request = || t.request(&key).owner("job-7").ttl(t.long_ttl());
    let first = must_acquire(&*a, request()).await;
    let second = must_acquire(&*b, request()).await;
    let mut waiting = tokio::spawn(rival.acquire(t.request(&key)));
    release(&first).await;
    let early = tokio::time::timeout(t.max_wake_latency(), &mut waiting).await;
    assert!(early.is_err(), "the rival's acquire ended while the owner had a claim: {early:?}");
    release(&second).await;
    let guard =
        within(t.max_wake_latency(), "the rival acquires after the last release", waiting).await;
    release(&guard.unwrap().expect("acquire failed")).await;
}

/// The key is held until the owner's last claim expires, whichever claim was acquired first.
async fn latest_expiry_across_clients_applies(t: Test) {
    let a = t.client().await;
    let b = t.client().await;
    let c = t.client().await;
    for long_first in [true, false] {
        let key = t.key("a");
        let short = || t.short_request(&key).owner("job-7").renew(false);
        let long = || short().ttl(t.short_ttl() * 3);
        let (one, two) = if long_first { (long(), short()) } else { (short(), long()) };
        let one = must_acquire(&*a, one).await;
        let two = must_try_acquire(&*b, two, "the same owner holds the key").await;
        let (short, long) = if long_first { (&two, &one) } else { (&one, &two) };
        sleep_until(
            short.deadline().expect("the claim is not held") + t.granularity() + t.short_ttl() / 2,
        )
        .await;
        assert!(!short.is_held() && long.is_held());
        expect_lost(short.release().await, "the release of an expired claim");
        assert_busy(&*c, t.short_request(&key), "the owner's other claim is held").await;
        let end = long.deadline().expect("the claim is not held");
        let rival = must_acquire(&*c, t.short_request(&key)).await;
        let at = now();
        assert_safe!(at >= end, "a rival acquired before the owner's last claim expired");
        let late = at.since(end);
        check_elapsed(
            late,
            t.granularity() + SLACK + t.short_ttl() / 10,
            "the last claim of the owner expires",
        );
        release(&rival).await;
    }
}

async fn writer_reenters_as_a_reader_from_another_client(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let c = t.client().await;
    let writer = must_acquire(&*a, t.request(&key).owner("job-7")).await;
    let reader = t.request(&key).owner("job-7").shared();
    let reader = must_try_acquire(&*b, reader, "the same owner holds the key exclusively").await;
    assert_busy(&*c, t.request(&key).shared(), "a writer holds the key").await;
    release(&writer).await;
    assert_busy(&*c, t.request(&key), "the owner still holds the key").await;
    release(&reader).await;
    assert_free(&*c, t.request(&key), "both have released").await;
}

async fn reader_cannot_upgrade_from_another_client(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let reader = must_acquire(&*a, t.request(&key).owner("job-7").shared()).await;
    assert_busy(&*b, t.request(&key).owner("job-7"), "a reader holds the key").await;
    release(&reader).await;
    assert_free(&*b, t.request(&key).owner("job-7"), "the reader has released").await;
}

fn request_with_owner(t: &Test, key: &str) -> ChildRequest {
    let mut request = t.child_request(key);
    request.owner = Some("job 7/a".to_owned());
    request
}

/// Acquires the key in two processes with one owner, kills the one at index `victim`, and asserts
/// that the other keeps the key.
async fn kill_one_of_two(t: &Test, key: &str, victim: usize) -> [Child; 2] {
    let mut processes = [t.child().await, t.child().await];
    let fences = [
        processes[0].acquire("a", request_with_owner(t, key)).await.fence(),
        processes[1].acquire("a", request_with_owner(t, key)).await.fence(),
    ];
    assert_eq!(fences[0], fences[1], "re-entry changed the fencing token");
    processes[victim].kill().await;
    let client = t.client().await;
    let start = now();
    while now().since(start) < t.short_ttl() * 2 + t.granularity() {
        processes[1 - victim]
            .assert_excludes(&*client, t.short_request(key), "the owner's other process is alive")
            .await;
        tokio::time::sleep(t.short_ttl() / 8).await;
    }
    assert!(processes[1 - victim].is_held("a").await, "the surviving process lost its claim");
    processes
}

async fn killed_first_process_leaves_the_key_to_the_second(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let [_, mut survivor] = kill_one_of_two(&t, &key, 0).await;
    assert_eq!(survivor.release("a").await.detail, "ok");
    assert_free(&*client, t.request(&key), "the killed process's claim has expired").await;
}

async fn killed_second_process_leaves_the_key_to_the_first(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let [mut survivor, _] = kill_one_of_two(&t, &key, 1).await;
    survivor.kill().await;
    let limit = t.short_ttl() + t.granularity() + SLACK;
    let next = acquire_within(
        &*client,
        t.short_request(&key),
        limit,
        "the claims of both killed processes expire",
    )
    .await;
    release(&next).await;
}
