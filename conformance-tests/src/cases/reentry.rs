//! Re-entrancy by owner within one client, which counts its guards without a round trip.

use std::time::Duration;

use lockkit_core::LockExt;

use crate::cases::case::case_group;
use crate::faulty::Op;
use crate::fixture::check::{
    assert_busy, assert_excludes, assert_free, assert_safe, expect_lost, must_acquire,
    must_try_acquire, release, sleep_until, timed, within,
};
use crate::fixture::context::{SLACK, Test};
use crate::fixture::simulated::now;
use crate::fixture::timing::check_elapsed;

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "reentry";
    same_owner_reenters;
    other_owners_are_refused safety;
    same_owner_in_another_client_is_refused [LocalReentrancy] safety;
    sends_no_request engine;
    bypasses_the_queue;
    free_after_the_last_release_in_any_order engine;
    concurrent_acquires_of_one_owner_share_one_claim;
    lost_claim_is_not_reentered [Expires];
    writer_reenters_as_a_reader [Shared];
    reader_cannot_upgrade [Shared];
    renewed_until_the_last_release engine;
    waiters_of_one_owner_share_the_grant;
    min_hold_applies;
}

async fn same_owner_reenters(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let request = || t.request(&key).owner("job-7");
    let guards = [
        must_acquire(&*a, request()).await,
        must_try_acquire(&*a, request(), "the same owner holds the key").await,
        must_try_acquire(&*a, request(), "the same owner holds the key").await,
    ];
    assert!(
        guards.iter().all(|guard| guard.fence() == guards[0].fence()),
        "re-entry changed the fencing token"
    );
    assert!(
        guards.iter().all(|guard| guard.token() == guards[0].token()),
        "re-entry changed the token"
    );
    for guard in &guards {
        assert_busy(&*b, t.request(&key), "the owner still has guards").await;
        assert!(guard.is_held());
        release(guard).await;
        assert!(!guard.is_held());
    }
    assert_free(&*b, t.request(&key), "the last guard was released").await;
}

async fn other_owners_are_refused(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let guard = must_acquire(&*client, t.request(&key).owner("job-7")).await;
    for (why, request) in [
        ("another owner", t.request(&key).owner("job-8")),
        ("an owner that differs in case", t.request(&key).owner("JOB-7")),
        ("a request without an owner", t.request(&key)),
        ("a label equal to the owner", t.request(&key).label("job-7")),
    ] {
        assert_busy(&*client, request, why).await;
    }
    release(&guard).await;
    let guard = must_acquire(&*client, t.request(&key)).await;
    assert_busy(&*client, t.request(&key).owner("job-7"), "its holder has no owner").await;
    release(&guard).await;
}

async fn same_owner_in_another_client_is_refused(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.request(&key).owner("job-7")).await;
    assert_busy(&*b, t.request(&key).owner("job-7"), "re-entrancy is local to a client").await;
    release(&guard).await;
}

async fn sends_no_request(t: Test) {
    let key = t.key("a");
    let client = t.faulty().await;
    let request = || t.request(&key).ttl(t.long_ttl()).owner("job-7");
    let first = must_acquire(&*client, request()).await;
    let before = client.log().len();
    for _ in 0..50 {
        release(&must_acquire(&*client, request()).await).await;
    }
    assert_eq!(client.log().len(), before, "re-entry sent a request");
    release(&first).await;
    assert_eq!(client.count(Op::Release), 1);
}

async fn bypasses_the_queue(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.request(&key).owner("job-7")).await;
    let waiters = [a.acquire(t.request(&key)), b.acquire(t.request(&key))].map(|waiting| {
        tokio::spawn(async move { release(&waiting.await.expect("acquire failed")).await })
    });
    tokio::time::sleep(Duration::from_millis(150)).await;
    let again = a.acquire(t.request(&key).owner("job-7"));
    let again =
        within(SLACK, "re-entry bypasses the waiters", again).await.expect("acquire failed");
    release(&again).await;
    release(&guard).await;
    for waiter in waiters {
        within(t.max_wake_latency() * 2, "the waiters acquire", waiter).await.unwrap();
    }
}

async fn free_after_the_last_release_in_any_order(t: Test) {
    let client = t.client().await;
    let other = t.client().await;
    for order in [[0, 1, 2], [2, 1, 0], [1, 0, 2], [2, 0, 1]] {
        let key = t.key("a");
        let mut guards = Vec::new();
        for _ in 0..3 {
            guards.push(Some(must_acquire(&*client, t.request(&key).owner("job-7")).await));
        }
        for (released, index) in order.into_iter().enumerate() {
            assert_busy(&*other, t.request(&key), &format!("{released} of 3 released")).await;
            let guard = guards[index].take().expect("duplicate index");
            release(&guard).await;
            guard.release().await.expect("the second release failed");
        }
        assert_free(&*other, t.request(&key), "all three were released").await;
    }
}

async fn concurrent_acquires_of_one_owner_share_one_claim(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let other = t.client().await;
    for _ in 0..5 {
        let tasks: Vec<_> = (0..10)
            .map(|_| tokio::spawn(client.acquire(t.request(&key).ttl(t.long_ttl()).owner("job-7"))))
            .collect();
        let mut guards = Vec::new();
        for task in tasks {
            let guard =
                within(t.max_wake_latency() * 2, "all ten acquires of one owner complete", task)
                    .await;
            guards.push(guard.unwrap().expect("acquire failed"));
        }
        assert!(
            guards.iter().all(|guard| guard.token() == guards[0].token()),
            "the owner has several claims"
        );
        for guard in guards {
            assert_busy(&*other, t.request(&key), "the owner holds it").await;
            release(&guard).await;
        }
        // Tasks that re-entered may have sent their own attempts, which are cleaned up in the
        // background.
        let free = within(
            t.max_wake_latency(),
            "the key is free after ten releases",
            other.acquire(t.request(&key)),
        );
        release(&free.await.expect("acquire failed")).await;
    }
}

async fn lost_claim_is_not_reentered(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let other = t.client().await;
    let request = || t.short_request(&key).owner("job-7");
    let first = must_acquire(&*client, request().renew(false)).await;
    let second = must_acquire(&*client, request()).await;
    sleep_until(first.deadline().expect("the claim is not held")).await;
    assert_safe!(!second.is_held(), "the second guard outlives the claim");
    let rival = must_acquire(&*other, t.short_request(&key)).await;
    assert_excludes([&rival], &*client, request(), "the owner lost the key to a rival").await;
    release(&rival).await;
    let again = must_try_acquire(&*client, request(), "the key has no holder").await;
    assert_ne!(again.token(), first.token(), "a lost claim was re-entered");
    for guard in [&first, &second] {
        expect_lost(guard.release().await, "the release of a guard of a lost claim");
    }
    assert!(again.is_held(), "releasing the lost guards ended the next claim");
    release(&again).await;
}

async fn writer_reenters_as_a_reader(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let writer = must_acquire(&*client, t.request(&key).owner("job-7")).await;
    let reader = must_try_acquire(
        &*client,
        t.request(&key).owner("job-7").shared(),
        "the same owner holds the key exclusively",
    )
    .await;
    release(&reader).await;
    assert!(writer.is_held());
    release(&writer).await;
}

async fn reader_cannot_upgrade(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let reader = must_acquire(&*client, t.request(&key).owner("job-7").shared()).await;
    let writer = t.request(&key).owner("job-7");
    let (took, result) = timed(client.acquire(writer)).await;
    assert!(result.is_err(), "a reader became a writer");
    check_elapsed(took, Duration::from_secs(1), "the owner does not wait for its own claim");
    assert!(reader.is_held());
    release(&reader).await;
}

async fn renewed_until_the_last_release(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let other = t.client().await;
    let request = || t.short_request(&key).owner("job-7");
    let first = must_acquire(&*client, request()).await;
    let second = must_acquire(&*client, request()).await;
    release(&first).await;
    tokio::time::sleep(t.short_ttl() * 3).await;
    assert!(second.is_held(), "not renewed after the first guard's release");
    drop(second);
    let next = other.acquire(t.short_request(&key));
    let next = within(Duration::from_secs(2), "dropping the last guard frees the key", next).await;
    release(&next.expect("acquire failed")).await;
}

async fn waiters_of_one_owner_share_the_grant(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let holder = t.client().await;
    let guard = must_acquire(&*holder, t.request(&key)).await;
    let request = || t.request(&key).owner("job-7");
    let waiting = [client.acquire(request()), client.acquire(request())].map(tokio::spawn);
    tokio::time::sleep(Duration::from_millis(100)).await;
    release(&guard).await;
    let mut guards = Vec::new();
    for waiter in waiting {
        // Neither task releases until both have acquired.
        let guard =
            within(t.max_wake_latency() * 2, "both waiters of one owner acquire", waiter).await;
        guards.push(guard.unwrap().expect("acquire failed"));
    }
    for guard in &guards {
        release(guard).await;
    }
}

async fn min_hold_applies(t: Test) {
    let key = t.key("a");
    let [client, rival] = [t.client().await, t.client().await];
    let request = || t.request(&key).owner("job-7");
    let outer = must_acquire(&*client, request()).await;
    let reentered = now();
    release(&must_acquire(&*client, request().min_hold(t.short_ttl())).await).await;
    release(&outer).await;

    let next = must_acquire(&*rival, t.request(&key)).await;
    let kept = now().since(reentered);
    assert_safe!(kept >= t.short_ttl(), "the key was free {kept:?} after the re-entry");
    release(&next).await;
}
