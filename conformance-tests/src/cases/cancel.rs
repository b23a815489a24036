//! Cancel safety: dropping a future after any number of polls leaks nothing.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::{LockExt, Mode, Stage};

use crate::cases::case::{case_group, conflicting_mode};
use crate::faulty::{Fault, Op};
use crate::fixture::check::{must_acquire, release, within};
use crate::fixture::context::{Client, OP_TIMEOUT, Test};
use crate::fixture::eventually::eventually;
use crate::fixture::polls::{Polled, poll_times};

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "cancel";
    acquire_of_a_free_key(modes);
    acquire_of_a_held_key(modes);
    wait_that_races_with_a_release(modes);
    request_in_flight(modes);
    response_in_flight(modes) safety;
    release_at_each_poll(modes);
    release_in_flight;
    try_at_each_poll;
    waiter_does_not_block_its_successor;
    waiter_dropped_at_the_grant heavy;
    select_in_a_loop;
    random_cancellations_then_a_normal_acquire heavy;
    drop_of_the_client_while_waiting;
}

/// More polls than any future in these cases needs, unless it is stuck.
pub(super) const MAX_POLLS: usize = 200;

/// The time limit for background cleanup while the store is responsive. Far below the long TTL.
pub(super) const CLEANUP_LIMIT: Duration = Duration::from_secs(2);

/// Asserts that `client` acquires the key long before a leaked claim or queue entry could expire.
pub(super) async fn assert_no_leftovers(
    t: &Test,
    client: &Client,
    key: &str,
    mode: Mode,
    why: &str,
) {
    let next = client.acquire(t.request_with_mode(key, conflicting_mode(mode)).ttl(t.long_ttl()));
    release(&within(CLEANUP_LIMIT, why, next).await.expect("acquire failed")).await;
}

/// Waits until `client` has no waiters and no background cleanup.
pub(super) async fn wait_until_idle(client: &Client, why: &str) {
    let core = client.core().clone();
    eventually(CLEANUP_LIMIT, why, || core.waiting() == 0 && core.cleaning_up() == 0).await;
}

async fn acquire_of_a_free_key(t: Test, mode: Mode) {
    let a = t.client().await;
    let b = t.client().await;
    for polls in 0..MAX_POLLS {
        let key = t.key("a");
        let acquire = a.acquire(t.request_with_mode(&key, mode).ttl(t.long_ttl()));
        let done = poll_times(acquire, polls).await.cancel().is_some();
        let why = format!("cleanup of an acquire dropped after {polls} polls");
        assert_no_leftovers(&t, &b, &key, mode, &why).await;
        wait_until_idle(&a, &why).await;
        if done {
            return;
        }
    }
    panic!("not granted within {MAX_POLLS} polls");
}

async fn acquire_of_a_held_key(t: Test, mode: Mode) {
    let a = t.client().await;
    let b = t.client().await;
    for polls in 0..MAX_POLLS {
        let key = t.key("a");
        let guard =
            must_acquire(&*b, t.request_with_mode(&key, conflicting_mode(mode)).ttl(t.long_ttl()))
                .await;
        let request = t.request_with_mode(&key, mode).ttl(t.long_ttl());
        let acquire = a.acquire(request.timeout(Duration::from_millis(150)));
        let done = poll_times(acquire, polls).await.cancel().is_some();
        let why = format!("cleanup of a waiter dropped after {polls} polls");
        wait_until_idle(&a, &why).await;
        release(&guard).await;
        assert_no_leftovers(&t, &b, &key, mode, &why).await;
        if done {
            return;
        }
    }
    panic!("not finished within {MAX_POLLS} polls");
}

/// The holder releases during the wait, so that some cancellations coincide with the grant.
async fn wait_that_races_with_a_release(t: Test, mode: Mode) {
    let a = t.client().await;
    let b = t.client().await;
    for polls in 1..MAX_POLLS {
        let key = t.key("a");
        let guard =
            must_acquire(&*b, t.request_with_mode(&key, conflicting_mode(mode)).ttl(t.long_ttl()))
                .await;
        let acquire = a.acquire(t.request_with_mode(&key, mode).ttl(t.long_ttl()));
        let polled = poll_times(acquire, polls);
        let release_later = async {
            tokio::time::sleep(Duration::from_millis(20)).await;
            release(&guard).await;
        };
        let (polled, ()) = tokio::join!(polled, release_later);
        let done = polled.cancel().is_some();
        let why = format!("cleanup of a waiter dropped after {polls} polls, around its grant");
        assert_no_leftovers(&t, &b, &key, mode, &why).await;
        wait_until_idle(&a, &why).await;
        if done {
            return;
        }
    }
    panic!("not granted within {MAX_POLLS} polls");
}

async fn cancel_in_flight(t: &Test, mode: Mode, fault: Fault) {
    let a = t.faulty().await;
    let b = t.client().await;
    for polls in 1..4 {
        let key = t.key("a");
        a.next(Op::Attempt(Stage::First), fault.clone());
        let acquire = a.acquire(t.request_with_mode(&key, mode).ttl(t.long_ttl()));
        let polled = poll_times(acquire, polls).await.cancel();
        drop(polled);
        let why = format!("cleanup of an acquire dropped after {polls} polls with {fault:?}");
        let core = lockkit_core::DistributedLock::core(&*a).clone();
        eventually(CLEANUP_LIMIT, &why, || core.waiting() == 0 && core.cleaning_up() == 0).await;
        assert_no_leftovers(t, &b, &key, mode, &why).await;
    }
}

async fn request_in_flight(t: Test, mode: Mode) {
    cancel_in_flight(&t, mode, Fault::Delay(Duration::from_millis(80))).await;
}

async fn response_in_flight(t: Test, mode: Mode) {
    cancel_in_flight(&t, mode, Fault::DelayAnswer(Duration::from_millis(80))).await;
}

async fn release_at_each_poll(t: Test, mode: Mode) {
    let a = t.client().await;
    let b = t.client().await;
    for polls in 1..MAX_POLLS {
        let key = t.key("a");
        let guard = must_acquire(&*a, t.request_with_mode(&key, mode).ttl(t.long_ttl())).await;
        let polled = poll_times(guard.release(), polls).await;
        let done = polled.cancel().is_some();
        assert!(!guard.is_held(), "still held after the release started");
        let why = format!("a release dropped after {polls} polls completes");
        assert_no_leftovers(&t, &b, &key, mode, &why).await;
        guard.release().await.expect("the second release failed");
        wait_until_idle(&a, &why).await;
        if done {
            return;
        }
    }
    panic!("not released within {MAX_POLLS} polls");
}

async fn release_in_flight(t: Test) {
    let a = t.faulty().await;
    let b = t.client().await;
    for fault in [Fault::Delay, Fault::DelayAnswer] {
        let key = t.key("a");
        let guard = must_acquire(&*a, t.request(&key).ttl(t.long_ttl())).await;
        a.next(Op::Release, fault(Duration::from_millis(80)));
        assert!(poll_times(guard.release(), 1).await.cancel().is_none());
        assert_no_leftovers(&t, &b, &key, Mode::Exclusive, "a release dropped in flight completes")
            .await;
        drop(guard);
    }
    // A release that is never polled has no effect.
    let key = t.key("a");
    let guard = must_acquire(&*a, t.request(&key)).await;
    drop(guard.release());
    assert!(guard.is_held(), "a release took effect without being polled");
    release(&guard).await;
}

async fn try_at_each_poll(t: Test) {
    let a = t.client().await;
    let b = t.client().await;
    for polls in 0..MAX_POLLS {
        let key = t.key("a");
        let request = t.request(&key).ttl(t.long_ttl());
        let done = poll_times(a.try_acquire(request), polls).await.cancel().is_some();
        let why = format!("cleanup of a try_acquire dropped after {polls} polls");
        assert_no_leftovers(&t, &b, &key, Mode::Exclusive, &why).await;
        if done {
            return;
        }
    }
    panic!("not finished within {MAX_POLLS} polls");
}

async fn waiter_does_not_block_its_successor(t: Test) {
    let a = t.client().await;
    let b = t.client().await;
    let c = t.client().await;
    for successor in [&b, &c] {
        let key = t.key("a");
        let guard = must_acquire(&*a, t.request(&key).ttl(t.long_ttl())).await;
        let wait = |client: &Client| client.acquire(t.request(&key).ttl(t.long_ttl()));
        let Polled::Pending(first) = poll_times(wait(&b), 1).await else {
            panic!("the acquire completed although the key is held");
        };
        let first = tokio::spawn(first);
        tokio::time::sleep(Duration::from_millis(50)).await;
        let second = tokio::spawn(wait(successor));
        tokio::time::sleep(Duration::from_millis(50)).await;
        first.abort();
        release(&guard).await;
        let next = within(
            t.max_wake_latency() + CLEANUP_LIMIT,
            "the successor of a dropped waiter acquires",
            second,
        );
        release(&next.await.unwrap().expect("acquire failed")).await;
    }
}

async fn waiter_dropped_at_the_grant(t: Test) {
    let a = t.client().await;
    let b = t.client().await;
    let c = t.client().await;
    for round in 0..20 {
        let key = t.key("a");
        let guard = must_acquire(&*a, t.request(&key).ttl(t.long_ttl())).await;
        let first = tokio::spawn(b.acquire(t.request(&key).ttl(t.long_ttl())));
        tokio::time::sleep(Duration::from_millis(20)).await;
        release(&guard).await;
        tokio::time::sleep(Duration::from_micros(t.random(0..2_000))).await;
        first.abort();
        // If the task finished before the abort, this drops its guard.
        drop(first.await);
        let why = format!("round {round}: cleanup of a waiter dropped around its grant");
        assert_no_leftovers(&t, &c, &key, Mode::Exclusive, &why).await;
    }
}

async fn select_in_a_loop(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.request(&key).ttl(t.long_ttl())).await;
    for _ in 0..40 {
        let wait = b.acquire(t.request(&key).ttl(t.long_ttl()));
        let timeout = Duration::from_millis(t.random(0..15));
        assert!(
            tokio::time::timeout(timeout, wait).await.is_err(),
            "the acquire completed although the key is held"
        );
    }
    wait_until_idle(&b, "cancelled waiters leave the queue").await;
    release(&guard).await;
    assert_no_leftovers(&t, &a, &key, Mode::Exclusive, "cleanup of 40 cancelled waiters").await;
}

async fn random_cancellations_then_a_normal_acquire(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let other = t.client().await;
    let tasks: Vec<_> = (0..200)
        .map(|_| {
            let acquire = client.acquire(t.request(&key).ttl(t.long_ttl()));
            let polls = t.random(0..6) as usize;
            let timeout = Duration::from_millis(t.random(0..100));
            tokio::spawn(async move {
                let _ = tokio::time::timeout(timeout, poll_times(acquire, polls)).await;
            })
        })
        .collect();
    for task in tasks {
        task.await.expect("a cancelled acquire panicked");
    }
    // The attempts queue for connections, so the last one may take its whole `op_timeout`.
    let idle = || client.core().waiting() == 0 && client.core().cleaning_up() == 0;
    eventually(OP_TIMEOUT + CLEANUP_LIMIT, "cleanup of 200 cancelled acquires", idle).await;
    assert_no_leftovers(&t, &other, &key, Mode::Exclusive, "cleanup of 200 cancelled acquires")
        .await;
    assert_no_leftovers(&t, &client, &key, Mode::Exclusive, "cleanup of 200 cancelled acquires")
        .await;
}

async fn drop_of_the_client_while_waiting(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.request(&key)).await;
    let waiting = tokio::spawn(b.acquire(t.short_request(&key)));
    tokio::time::sleep(Duration::from_millis(50)).await;
    drop(b);
    t.tracked(|tracked| tracked.clients.retain(|client| Arc::ptr_eq(client, &a)));
    tokio::time::sleep(t.short_ttl()).await;
    release(&guard).await;
    let next =
        within(t.max_wake_latency(), "a waiter acquires after its client was dropped", waiting)
            .await;
    release(&next.unwrap().expect("acquire failed")).await;
}
