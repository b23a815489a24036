//! Acquiring several keys together: either all are granted or none.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use lockkit_core::{Error, Guard, Guards, LockExt, LossReason, Mode, Stage, all};

use super::cancel::{MAX_POLLS, assert_no_leftovers};
use crate::cases::case::case_group;
use crate::faulty::{Fault, Faulty, LogEntry, Op};
use crate::fixture::check::{
    acquire_within, assert_busy, assert_excludes, assert_free, assert_safe, expect_error,
    expect_lost, must_acquire, release, timed, within,
};
use crate::fixture::child::Instruction;
use crate::fixture::context::{Client, SLACK, Test, WAIT_LIMIT, close};
use crate::fixture::critical_section::CriticalSection;
use crate::fixture::polls::poll_times;
use crate::fixture::timing::check_elapsed;

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "multi_key";
    acquired_and_released_together;
    none_is_held_when_one_is_busy;
    later_keys_stay_free_while_it_waits;
    is_served_under_steady_traffic heavy;
    one_timeout_covers_all_keys engine;
    opposite_orders_do_not_deadlock heavy;
    duplicate_or_invalid_keys_are_rejected engine;
    losing_one_key_loses_the_set engine;
    loss_while_waiting_for_another_key engine;
    released_in_reverse_order engine;
    acquire_dropped_at_each_poll engine;
    release_dropped_at_each_poll engine;
    killed_holder_frees_all [Processes];
    paused_holder_detects_its_loss [Processes Expires];
    two_services;
}

async fn hold(t: &Test, client: &Client, keys: &[String]) -> Guards {
    client
        .all(keys.iter().map(|key| t.request(key).ttl(t.long_ttl())))
        .await
        .expect("failed to acquire all keys")
}

async fn acquired_and_released_together(t: Test) {
    let keys = [t.key("c"), t.key("a"), t.key("b")];
    let a = t.client().await;
    let b = t.client().await;
    let guards = hold(&t, &a, &keys).await;
    assert!(guards.is_held() && guards.iter().count() == 3);
    for key in &keys {
        assert_busy(&*b, t.request(key), "the key is held as part of a set").await;
        assert!(guards.get(key).is_some_and(|guard| guard.key().as_str() == key));
    }
    guards.release().await.expect("failed to release all keys");
    assert!(!guards.is_held() && guards.loss().is_none());
    for key in &keys {
        assert_free(&*b, t.request(key), "the set was released").await;
    }
    drop(hold(&t, &a, &keys).await);
    for key in &keys {
        assert_no_leftovers(&t, &b, key, Mode::Exclusive, "dropping the set frees every key").await;
    }
}

async fn none_is_held_when_one_is_busy(t: Test) {
    let free = t.key("a");
    let busy = t.key("b");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*b, t.request(&busy)).await;
    for timeout in [Duration::ZERO, Duration::from_millis(600)] {
        let request = |key| t.request(key).ttl(t.long_ttl()).timeout(timeout);
        let refusal = a.all([request(&free), request(&busy)]).await;
        let Error::NotAcquired(refusal) = expect_error(refusal, "acquiring a free and a busy key")
        else {
            panic!("expected `NotAcquired`");
        };
        assert_eq!(refusal.key.as_str(), busy);
        assert_no_leftovers(
            &t,
            &b,
            &free,
            Mode::Exclusive,
            "the free key is released when the other is busy",
        )
        .await;
    }
    release(&guard).await;
}

/// Holding a later key during the wait could deadlock with the holder of the busy one.
async fn later_keys_stay_free_while_it_waits(t: Test) {
    let keys = ["a", "b", "c", "d", "e"].map(|name| t.key(name));
    let waiter = t.faulty().await;
    let rival = t.client().await;
    let busy = must_acquire(&*rival, t.request(&keys[2]).ttl(t.long_ttl())).await;

    // The keys that the call gives up must not be kept for this long.
    let min_hold = |key: &String| if *key > keys[2] { t.long_ttl() } else { Duration::ZERO };
    let request = |key: &String| t.request(key).ttl(t.long_ttl()).min_hold(min_hold(key));
    let take_later_keys = async {
        let is_waiting =
            |entry: &LogEntry| entry.key.as_str() == keys[2] && entry.op != Op::Attempt(Stage::Try);
        let waits = waiter.logged(|log| log.iter().any(is_waiting));
        within(WAIT_LIMIT, "the call waits for the busy key", waits).await;
        for key in &keys[..2] {
            assert_busy(&*rival, t.request(key), "an earlier key is kept").await;
        }
        for key in &keys[3..] {
            let limit = t.max_wake_latency() + SLACK;
            release(&acquire_within(&*rival, t.request(key), limit, "a later key is free").await)
                .await;
        }
        release(&busy).await;
    };
    let (guards, ()) =
        tokio::join!(LockExt::all(&*waiter, keys.iter().map(request)), take_later_keys);

    let guards = guards.expect("failed to acquire all keys");
    assert!(guards.iter().map(|guard| guard.key().as_str()).eq(&keys), "the keys are out of order");
    guards.iter().for_each(Guard::skip_min_hold);
    guards.release().await.expect("failed to release all keys");
}

/// The keys are never free together.
async fn is_served_under_steady_traffic(t: Test) {
    let keys = ["a", "b", "c", "d"].map(|name| t.key(name));
    let sections: [CriticalSection; 4] = Default::default();
    let client = t.client().await;
    let rivals = t.clients(2).await;
    let keep_busy = async |(rival, index): (&Client, usize)| loop {
        let guard = must_acquire(&**rival, t.request(&keys[index]).timeout(WAIT_LIMIT)).await;
        let inside = sections[index].enter();
        tokio::time::sleep(Duration::from_millis(20)).await;
        drop(inside);
        release(&guard).await;
    };
    let traffic = rivals.iter().flat_map(|rival| (0..keys.len()).map(move |index| (rival, index)));
    let take_all = async {
        for _ in 0..3 {
            let requests = keys.iter().map(|key| t.request(key).timeout(WAIT_LIMIT));
            let guards = client.all(requests).await.expect("the call starved");
            drop(sections.each_ref().map(CriticalSection::enter));
            guards.release().await.expect("failed to release all keys");
        }
    };
    tokio::select! {
        () = take_all => {}
        _ = join_all(traffic.map(keep_busy)) => {}
    }
}

async fn one_timeout_covers_all_keys(t: Test) {
    let keys = [t.key("a"), t.key("b")];
    let a = t.client().await;
    let b = t.client().await;
    let [first, last] = [&keys[0], &keys[1]];
    let one = must_acquire(&*b, t.request(first)).await;
    let two = must_acquire(&*b, t.request(last)).await;
    let free_after = Duration::from_millis(600);
    let timeout = Duration::from_millis(900);
    // The shortest timeout applies to the whole set.
    let wait = a.all([t.request(first).timeout(timeout), t.request(last)]);
    let release_later = async {
        tokio::time::sleep(free_after).await;
        release(&one).await;
    };
    let ((took, refusal), ()) = tokio::join!(timed(wait), release_later);
    expect_error(refusal, "acquiring two keys while the second is busy");
    assert_safe!(took >= timeout, "gave up after {took:?} of {timeout:?}");
    check_elapsed(took, timeout + SLACK, "one timeout covers all keys");
    release(&two).await;
}

/// Each task acquires two of three keys, listed in varying order.
async fn opposite_orders_do_not_deadlock(t: Test) {
    let keys = [t.key("a"), t.key("b"), t.key("c")];
    let sections: [CriticalSection; 3] = Default::default();
    let mut tasks = Vec::new();
    for task in 0..6 {
        let client = t.client().await;
        let t = t.clone();
        let keys = keys.clone();
        let sections = sections.clone();
        tasks.push(tokio::spawn(async move {
            for round in 0..6 {
                let one = (task + round) % 3;
                let other = (one + 1 + task % 2) % 3;
                let requests =
                    [one, other].map(|index| t.request(&keys[index]).timeout(WAIT_LIMIT));
                let guards = client.all(requests).await.expect("failed to acquire both keys");
                let inside = [one, other].map(|index| sections[index].enter());
                tokio::time::sleep(Duration::from_millis(2)).await;
                drop(inside);
                guards.release().await.expect("failed to release both keys");
            }
        }));
    }
    for task in tasks {
        within(WAIT_LIMIT, "all tasks finish without a deadlock", task)
            .await
            .expect("task panicked");
    }
}

async fn duplicate_or_invalid_keys_are_rejected(t: Test) {
    let key = t.key("a");
    let client = t.faulty().await;
    let other = t.client().await;
    let twice = LockExt::all(&*client, [&key, &key]).await;
    assert!(matches!(expect_error(twice, "a duplicate key"), Error::Configuration(_)));
    let twice = all([client.acquire(&key), other.acquire(&key)]).await;
    let refusal = expect_error(twice, "the same key on two clients with the same name");
    assert!(refusal.to_string().contains("set_name"), "{refusal}");
    let invalid = LockExt::all(&*client, [key.as_str(), ""]).await;
    assert!(matches!(expect_error(invalid, "an empty key"), Error::Configuration(_)));
    assert!(client.log().is_empty(), "an invalid request was sent to the store");
    let mut completed = other.acquire(&key);
    let guard = (&mut completed).await.expect("acquire failed");
    let late = within(SLACK, "all() rejects a completed acquire", all([completed])).await;
    assert!(matches!(
        expect_error(late, "all() with a completed acquire"),
        Error::Configuration(_)
    ));
    release(&guard).await;
}

async fn losing_one_key_loses_the_set(t: Test) {
    let short = t.key("b");
    let long = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let requests = [t.request(&short).max_hold(t.short_ttl()), t.request(&long)];
    let guards = a.all(requests).await.expect("failed to acquire both keys");
    let work = guards.run(std::future::pending::<()>());
    let stopped = within(t.short_ttl() + SLACK, "the work stops when one key is lost", work)
        .await
        .unwrap_err();
    assert_eq!(stopped.lost.key.as_str(), short);
    assert!(matches!(stopped.lost.reason, LossReason::MaxHold) && !guards.is_held());
    assert_eq!(guards.loss().expect("no loss was reported").key.as_str(), short);
    expect_lost(guards.ensure_held(), "ensure_held() after one loss");
    assert_busy(&*b, t.request(&long), "the other key is held until it is released").await;
    expect_lost(guards.release().await, "the release after one loss");
    assert_free(&*b, t.request(&long), "the set was released after the loss").await;
}

async fn loss_while_waiting_for_another_key(t: Test) {
    let short = t.key("a");
    let busy = t.key("b");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*b, t.request(&busy)).await;
    let wait = a.all([t.request(&short).max_hold(t.short_ttl()), t.request(&busy)]);
    let lost = within(
        t.short_ttl() + t.max_wake_latency(),
        "the wait ends when the first key is lost",
        wait,
    )
    .await;
    assert_eq!(expect_lost(lost, "an acquire that lost its first key").key.as_str(), short);
    release(&guard).await;
    assert_no_leftovers(
        &t,
        &b,
        &busy,
        Mode::Exclusive,
        "the key is free once the waiters have left",
    )
    .await;
}

async fn released_in_reverse_order(t: Test) {
    let keys = [t.key("b"), t.key("c"), t.key("a")];
    let client = t.faulty().await;
    let guards = LockExt::all(&*client, &keys).await.expect("failed to acquire all keys");
    guards.release().await.expect("failed to release all keys");
    let log = client.log();
    let keys_of = |filter: fn(&Op) -> bool| -> Vec<String> {
        let matching = log.iter().filter(|entry| filter(&entry.op));
        matching.map(|entry| entry.key.as_str().to_owned()).collect()
    };
    let [b, c, a] = keys;
    assert_eq!(keys_of(|op| matches!(op, Op::Attempt(_))), [&*a, &*b, &*c]);
    assert_eq!(keys_of(|op| matches!(op, Op::Release)), [c, b, a]);
}

/// Returns a client whose requests are delayed, so that its futures need several polls.
pub(super) async fn delayed_client(t: &Test) -> Arc<Faulty> {
    let client = t.faulty().await;
    client.all(&Fault::Delay(Duration::from_millis(2)));
    client
}

async fn acquire_dropped_at_each_poll(t: Test) {
    let a = delayed_client(&t).await;
    let b = t.client().await;
    for polls in 0..MAX_POLLS {
        let keys = [t.key("a"), t.key("b")];
        let requests = keys.iter().map(|key| t.request(key).ttl(t.long_ttl()));
        let acquire = LockExt::all(&*a, requests);
        let done = poll_times(acquire, polls).await.cancel().is_some();
        let why = format!("cleanup of a two-key acquire dropped after {polls} polls");
        for key in &keys {
            assert_no_leftovers(&t, &b, key, Mode::Exclusive, &why).await;
        }
        if done {
            return assert!(polls > 2, "too few polls to test cancellation");
        }
    }
    panic!("not granted within {MAX_POLLS} polls");
}

async fn release_dropped_at_each_poll(t: Test) {
    let a = delayed_client(&t).await;
    let b = t.client().await;
    for polls in 1..MAX_POLLS {
        let keys = [t.key("a"), t.key("b")];
        let requests = keys.iter().map(|key| t.request(key).ttl(t.long_ttl()));
        let guards = LockExt::all(&*a, requests).await.expect("failed to acquire both keys");
        let done = poll_times(guards.release(), polls).await.cancel().is_some();
        assert!(!guards.is_held(), "still held after the release started");
        let why = format!("a two-key release dropped after {polls} polls completes");
        for key in &keys {
            assert_no_leftovers(&t, &b, key, Mode::Exclusive, &why).await;
        }
        if done {
            return assert!(polls > 2, "too few polls to test cancellation");
        }
    }
    panic!("not released within {MAX_POLLS} polls");
}

async fn killed_holder_frees_all(t: Test) {
    let keys = [t.key("a"), t.key("b")];
    let b = t.client().await;
    let mut child = t.child().await;
    let [request, other] = [t.child_request(&keys[0]), t.child_request(&keys[1])];
    child.send(Instruction::Both { id: "a".into(), other: other.key, request }).await;
    child.wait_for("a", "acquired", WAIT_LIMIT).await;
    child.kill().await;
    let limit = t.short_ttl() + t.granularity() + SLACK;
    let next = b.all(keys.iter().map(|key| t.short_request(key)));
    let next = within(limit, "both keys of a killed holder are freed", next)
        .await
        .expect("failed to acquire both keys");
    next.release().await.expect("failed to release both keys");
}

async fn paused_holder_detects_its_loss(t: Test) {
    let keys = [t.key("a"), t.key("b")];
    let b = t.client().await;
    let mut child = t.child().await;
    let [request, other] = [t.child_request(&keys[0]), t.child_request(&keys[1])];
    child.send(Instruction::Both { id: "a".into(), other: other.key, request }).await;
    child.wait_for("a", "acquired", WAIT_LIMIT).await;
    child.pause().await;
    let limit = t.short_ttl() + t.granularity() + SLACK;
    let next = acquire_within(
        &*b,
        t.short_request(&keys[1]),
        limit,
        "the claim of a paused holder expires",
    )
    .await;
    child.resume();
    assert_eq!(child.wait_for("a", "lost", SLACK * 2).await.detail, "expired");
    assert_excludes([&next], &*b, t.short_request(&keys[1]), "the successor still holds the key")
        .await;
    release(&next).await;
}

/// The same key in two stores is acquired in the order of the service names, to avoid deadlock.
async fn two_services(t: Test) {
    let key = t.key("a");
    let other_store = t.in_fresh_namespace();
    let mut tasks = Vec::new();
    let both = CriticalSection::default();
    for task in 0..4 {
        let one = t.client().await;
        let two = other_store.client().await;
        one.core().set_name("one");
        two.core().set_name("two");
        let t = t.clone();
        let key = key.clone();
        let both = both.clone();
        tasks.push(tokio::spawn(async move {
            for _ in 0..5 {
                let mut requests = [one.acquire(t.request(&key)), two.acquire(t.request(&key))];
                if task % 2 == 1 {
                    requests.reverse();
                }
                let guards = all(requests).await.expect("failed to acquire both keys");
                let inside = both.enter();
                tokio::time::sleep(Duration::from_millis(2)).await;
                drop(inside);
                guards.release().await.expect("failed to release both keys");
            }
            assert!(close(&two).await, "the client of the other service did not close");
        }));
    }
    for task in tasks {
        within(WAIT_LIMIT, "all tasks finish without a deadlock", task)
            .await
            .expect("task panicked");
    }
    other_store.tracked(|tracked| tracked.clients.clear());
}
