//! Futures and guards that are leaked, never polled again, or dropped by a runtime shutdown.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::{Key, LockExt, LossReason, Stage};
use tokio::runtime::{Builder, Runtime};

use crate::cases::case::case_group;
use crate::faulty::{Fault, Op, Outcome};
use crate::fixture::check::{expect_not_acquired, must_acquire, release, within};
use crate::fixture::context::{Client, SLACK, Test, WAIT_LIMIT, close};
use crate::fixture::eventually::eventually;
use crate::fixture::polls::{Polled, poll_times};

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "abandoned";
    forgotten_acquire_of_a_free_key;
    forgotten_acquire_of_a_held_key;
    unpolled_grant_is_released_at_the_timeout engine;
    unpolled_grant_is_released_at_the_end_of_the_lease;
    waiter_polled_after_its_timeout_fails engine;
    unpolled_waiter_does_not_block_others;
    runtime_shutdown_during_an_acquire;
    runtime_shutdown_during_a_wait;
    forgotten_guard_with_max_hold engine;
    forgotten_release;
    inspecting_through_a_closed_client_leaks_nothing;
}

const WAIT: Duration = Duration::from_millis(400);

/// Lets a request that is in flight reach the store before the rival's.
const HEAD_START: Duration = Duration::from_millis(50);

/// Another client. It connects in advance, so that time limits exclude its connection set-up.
struct Rival<'a> {
    t: &'a Test,
    client: Client,
}

impl<'a> Rival<'a> {
    async fn connect(t: &'a Test) -> Self {
        Self { t, client: t.warm_client(t.long_ttl()).await }
    }

    async fn assert_freed_within(&self, key: &str, limit: Duration, why: &str) {
        tokio::time::sleep(HEAD_START).await;
        let next = self.client.acquire(self.t.request(key).ttl(self.t.long_ttl()));
        release(&within(limit, why, next).await.expect("acquire failed")).await;
    }

    /// Checks an acquire whose timeout is [`WAIT`]. The rival starts after that timeout, because it
    /// could otherwise take the key first and leave nothing to clean up.
    async fn assert_freed_at_the_timeout(&self, key: &str, why: &str) {
        tokio::time::sleep(WAIT).await;
        self.assert_freed_within(key, self.t.max_wake_latency() * 2, why).await;
    }
}

/// Leaks an acquire after each possible number of polls, so that it is never polled or dropped.
async fn forgotten_acquire_of_a_free_key(t: Test) {
    let rival = Rival::connect(&t).await;
    let client = t.client().await;
    for polls in 0..50 {
        let key = t.key("a");
        let acquire = client.acquire(t.request(&key).ttl(t.long_ttl()).timeout(WAIT));
        match poll_times(acquire, polls).await {
            Polled::Pending(future) => std::mem::forget(future),
            Polled::Ready(Ok(guard)) => return release(&guard).await,
            // Connecting to a slow store can use up the timeout. The key must then be free too.
            Polled::Ready(failed) => drop(expect_not_acquired(failed, "an acquire that timed out")),
        }
        let why = format!("the key is freed when an acquire is abandoned after {polls} polls");
        rival.assert_freed_at_the_timeout(&key, &why).await;
    }
    panic!("not granted within 50 polls");
}

async fn forgotten_acquire_of_a_held_key(t: Test) {
    let rival = Rival::connect(&t).await;
    let client = t.client().await;
    let holder = t.client().await;
    for polls in 0..50 {
        let key = t.key("a");
        let guard = must_acquire(&*holder, t.request(&key).ttl(t.long_ttl())).await;
        let acquire = client.acquire(t.request(&key).ttl(t.long_ttl()).timeout(WAIT));
        let polled = poll_times(acquire, polls).await;
        release(&guard).await;
        match polled {
            Polled::Pending(future) => std::mem::forget(future),
            Polled::Ready(result) => {
                expect_not_acquired(result, "the wait for a held key");
                return;
            }
        }
        let why = format!("the key is freed when a waiter is leaked after {polls} polls");
        rival.assert_freed_at_the_timeout(&key, &why).await;
    }
    panic!("not finished within 50 polls");
}

async fn unpolled_grant_is_released_at_the_timeout(t: Test) {
    let rival = Rival::connect(&t).await;
    let key = t.key("a");
    let client = t.faulty().await;
    client.next(Op::Attempt(Stage::First), Fault::DelayAnswer(Duration::from_millis(50)));
    let acquire = client.acquire(t.request(&key).ttl(t.long_ttl()).timeout(WAIT));
    let Polled::Pending(unpolled) = poll_times(acquire, 1).await else {
        panic!("the acquire completed before its delayed response");
    };
    rival
        .assert_freed_at_the_timeout(&key, "an uncollected grant is released at the timeout")
        .await;
    let late = within(SLACK, "the acquire completes when polled again", unpolled).await;
    assert!(late.is_err(), "the acquire returned a grant that was already released: {late:?}");
}

async fn unpolled_grant_is_released_at_the_end_of_the_lease(t: Test) {
    let rival = Rival::connect(&t).await;
    let key = t.key("a");
    let client = t.faulty().await;
    client.next(Op::Attempt(Stage::First), Fault::DelayAnswer(Duration::from_millis(20)));
    let acquire = client.acquire(t.short_request(&key).timeout(Duration::from_secs(60)));
    let Polled::Pending(unpolled) = poll_times(acquire, 1).await else {
        panic!("the acquire completed before its delayed response");
    };
    let is_granted = || client.log().iter().any(|request| request.outcome == Outcome::Yes);
    eventually(WAIT_LIMIT, "the store grants the key", is_granted).await;
    let limit = t.short_ttl() + t.granularity() + t.max_wake_latency();
    rival.assert_freed_within(&key, limit, "an uncollected grant expires").await;
    drop(unpolled);
}

async fn waiter_polled_after_its_timeout_fails(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let holder = t.client().await;
    let guard = must_acquire(&*holder, t.request(&key)).await;
    let acquire = client.acquire(t.request(&key).timeout(WAIT));
    let Polled::Pending(unpolled) = poll_times(acquire, 1).await else {
        panic!("the acquire completed although the key is held");
    };
    tokio::time::sleep(WAIT * 2).await;
    let result = within(SLACK, "the acquire completes when polled again", unpolled).await;
    expect_not_acquired(result, "an acquire polled after its timeout");
    release(&guard).await;
}

async fn unpolled_waiter_does_not_block_others(t: Test) {
    let a = t.client().await;
    let b = t.client().await;
    let c = t.client().await;
    for other in [&b, &c] {
        let key = t.key("a");
        let guard = must_acquire(&*a, t.request(&key)).await;
        let first = b.acquire(t.request(&key).ttl(t.long_ttl()).timeout(WAIT * 2));
        let Polled::Pending(unpolled) = poll_times(first, 1).await else {
            panic!("the acquire completed although the key is held");
        };
        tokio::time::sleep(Duration::from_millis(50)).await;
        let second = tokio::spawn(other.acquire(t.request(&key)));
        tokio::time::sleep(Duration::from_millis(50)).await;
        release(&guard).await;
        let limit = WAIT * 2 + t.max_wake_latency();
        let next = within(limit, "the waiter behind an unpolled waiter acquires", second).await;
        release(&next.unwrap().expect("acquire failed")).await;
        drop(unpolled);
    }
}

fn runtime() -> Runtime {
    Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("failed to build a runtime")
}

/// Polls `acquire` up to `polls` times in a new runtime, then shuts the runtime down. Returns
/// whether the acquire completed.
async fn shut_down_after(polls: usize, acquire: lockkit_core::Acquire) -> bool {
    let (sender, polled) = tokio::sync::oneshot::channel();
    let dedicated = runtime();
    dedicated.spawn(async move {
        let polled = poll_times(acquire, polls).await;
        let _ = sender.send(matches!(polled, Polled::Ready(_)));
        // Keep the future or its guard alive until the runtime drops this task.
        std::future::pending::<()>().await;
        drop(polled);
    });
    let done =
        within(Duration::from_secs(10), "polling ends", polled).await.expect("task panicked");
    dedicated.shutdown_background();
    done
}

async fn runtime_shutdown_during_an_acquire(t: Test) {
    let rival = Rival::connect(&t).await;
    let client = t.client().await;
    for polls in 1..50 {
        let key = t.key("a");
        let acquire = client.acquire(t.request(&key).ttl(t.long_ttl()));
        let done = shut_down_after(polls, acquire).await;
        let why = format!("cleanup when the runtime shuts down after {polls} polls of an acquire");
        rival.assert_freed_within(&key, Duration::from_secs(2), &why).await;
        if done {
            return;
        }
    }
    panic!("not granted within 50 polls");
}

async fn runtime_shutdown_during_a_wait(t: Test) {
    let rival = Rival::connect(&t).await;
    let client = t.client().await;
    let holder = t.client().await;
    for polls in 1..4 {
        let key = t.key("a");
        let guard = must_acquire(&*holder, t.request(&key).ttl(t.long_ttl())).await;
        let acquire = client.acquire(t.request(&key).ttl(t.long_ttl()).timeout(WAIT));
        shut_down_after(polls, acquire).await;
        release(&guard).await;
        let why = format!("cleanup when the runtime shuts down after {polls} polls of a waiter");
        rival.assert_freed_within(&key, Duration::from_secs(2), &why).await;
        let core = client.core().clone();
        eventually(Duration::from_secs(2), &why, || core.waiting() == 0).await;
    }
}

async fn forgotten_guard_with_max_hold(t: Test) {
    let rival = Rival::connect(&t).await;
    let key = t.key("a");
    let client = t.client().await;
    let guard = must_acquire(&*client, t.short_request(&key).max_hold(t.short_ttl() * 2)).await;
    let lost = guard.lost();
    std::mem::forget(guard);
    let lost =
        within(t.short_ttl() * 2 + SLACK, "max_hold ends the claim of a leaked guard", lost).await;
    assert!(matches!(lost.reason, LossReason::MaxHold), "{lost:?}");
    let limit = t.short_ttl() + t.granularity() + t.max_wake_latency();
    rival.assert_freed_within(&key, limit, "the key is free after max_hold").await;
}

async fn forgotten_release(t: Test) {
    let rival = Rival::connect(&t).await;
    let key = t.key("a");
    let client = t.faulty().await;
    let request = t.request(&key).ttl(t.long_ttl()).op_timeout(WAIT);
    let guard = Arc::new(must_acquire(&*client, request).await);
    client.next(Op::Release, Fault::Delay(Duration::from_millis(50)));
    let held = Arc::clone(&guard);
    let release = Box::pin(async move { held.release().await });
    match poll_times(release, 1).await {
        Polled::Pending(future) => std::mem::forget(future),
        Polled::Ready(result) => result.expect("release failed"),
    }
    rival
        .assert_freed_within(
            &key,
            Duration::from_secs(2),
            "a leaked release completes in the background",
        )
        .await;
}

/// A request on a closed client must not leave a connection open, whatever its result. Dropping the
/// client may not close that connection, because a leaked future keeps the client alive.
async fn inspecting_through_a_closed_client_leaks_nothing(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    let guard = must_acquire(&*client, t.request(&key)).await;
    std::mem::forget(client.acquire(t.request(&key)));
    release(&guard).await;
    assert!(close(&client).await, "an idle client did not close");
    let key = Key::new(&key).expect("invalid key");
    let inspected =
        within(SLACK, "inspect() returns on a closed client", client.inspect(&key)).await;
    assert!(!matches!(inspected, Ok(Some(_))), "a free key has a holder: {inspected:?}");
    // The leak check would close the client again, which would hide a reopened connection.
    t.tracked(|tracked| tracked.clients.clear());
}
