//! Acquiring any one key of a pool.

use std::collections::HashSet;
use std::time::Duration;

use lockkit_core::{Error, EventKind, Guard, LockExt, Mode, Request, Stage};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::cancel::{MAX_POLLS, assert_no_leftovers};
use super::multi_key::delayed_client;
use crate::cases::case::case_group;
use crate::faulty::{Fault, Op};
use crate::fixture::check::{
    assert_safe, expect_error, expect_not_acquired, must_acquire, release, timed, within,
};
use crate::fixture::context::{Client, SLACK, Test, WAIT_LIMIT, close};
use crate::fixture::eventually::eventually;
use crate::fixture::polls::poll_times;
use crate::fixture::timing::{check_elapsed, stretched};

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "pools";
    concurrent_callers_get_different_keys safety;
    waiter_gets_the_key_that_is_freed;
    waiter_that_is_cut_off_blocks_at_most_one_key [Network ManyClaims] progress;
    waiter_that_is_not_polled_blocks_at_most_one_key;
    waiter_gets_a_key_that_keeps_changing_hands [ManyClaims];
    hand_over_costs_few_requests [Network Push ManyClaims];
    free_pool_takes_one_attempt engine;
    only_free_key_is_found [ManyClaims];
    key_that_this_client_is_releasing_is_found engine;
    only_a_failed_call_is_reported_as_failed engine;
    one_timeout_covers_the_pool;
    invalid_pools_are_rejected engine;
    dropped_at_each_poll engine;
}

/// How long a waiter gets to scan its pool and start waiting.
const SETTLE: Duration = Duration::from_secs(1);

fn keys<const N: usize>(t: &Test) -> [String; N] {
    std::array::from_fn(|index| t.key(&index.to_string()))
}

/// The long TTL keeps a leftover claim from expiring unnoticed.
fn requests(t: &Test, keys: &[String]) -> Vec<Request> {
    keys.iter().map(|key| t.request(key).ttl(t.long_ttl())).collect()
}

async fn concurrent_callers_get_different_keys(t: Test) {
    let keys = keys::<4>(&t);
    let mut callers = Vec::new();
    for client in t.clients(2).await.into_iter().cycle().take(keys.len()) {
        let pool = requests(&t, &keys);
        callers.push(tokio::spawn(async move { client.any(pool).await }));
    }
    let mut guards = Vec::new();
    for caller in callers {
        guards.push(caller.await.expect("task panicked").expect("a caller got no key"));
    }
    let held: HashSet<&str> = guards.iter().map(|guard| guard.key().as_str()).collect();
    assert_safe!(held == keys.iter().map(String::as_str).collect(), "the callers hold {held:?}");
    for guard in &guards {
        release(guard).await;
    }
}

async fn waiter_gets_the_key_that_is_freed(t: Test) {
    let keys = keys::<3>(&t);
    let holder = t.client().await;
    let waiter = t.faulty().await;
    let guards = hold_all(&t, &holder, &keys).await;
    let free_one = async {
        eventually(WAIT_LIMIT, "the scan ends", || waiter.log().len() > keys.len()).await;
        release(&guards[1]).await;
    };
    let (guard, ()) = tokio::join!(waiter.any(requests(&t, &keys)), free_one);
    let guard = guard.expect("the waiter got no key");
    assert_eq!(guard.key().as_str(), keys[1]);
    for index in [0, 2] {
        release(&guards[index]).await;
        assert_no_leftovers(&t, &holder, &keys[index], Mode::Exclusive, "one key is kept").await;
    }
    release(&guard).await;
}

async fn hold_all(t: &Test, holder: &Client, keys: &[String]) -> Vec<Guard> {
    let mut guards = Vec::new();
    for request in requests(t, keys) {
        guards.push(must_acquire(&**holder, request).await);
    }
    guards
}

/// Releases the `guards` of a pool, and asserts that at most one of their keys stays blocked.
async fn assert_at_most_one_is_blocked(t: &Test, holder: &Client, guards: &[Guard]) {
    for guard in guards {
        release(guard).await;
    }
    sleep(t.max_wake_latency()).await;
    let mut blocked = 0;
    for guard in guards {
        let tried = holder.try_acquire(t.request(guard.key().as_str())).await;
        match tried.expect("try_acquire failed") {
            Some(guard) => release(&guard).await,
            None => blocked += 1,
        }
    }
    assert!(blocked <= 1, "one waiter blocks {blocked} of {} keys", guards.len());
}

async fn waiter_that_is_cut_off_blocks_at_most_one_key(t: Test) {
    let keys = keys::<4>(&t);
    let holder = t.client().await;
    let guards = hold_all(&t, &holder, &keys).await;
    let (waiter, network) = t.proxied_client().await;
    t.warm_up(&waiter, t.long_ttl()).await;
    let mut waiting = Box::pin(waiter.any(requests(&t, &keys)));
    assert!(timeout(stretched(SETTLE), &mut waiting).await.is_err(), "the pool is busy");
    network.hold_requests();
    assert_at_most_one_is_blocked(&t, &holder, &guards).await;
    drop(waiting);
    network.pass_requests();
    assert!(close(&waiter).await, "the client did not close");
}

async fn waiter_that_is_not_polled_blocks_at_most_one_key(t: Test) {
    let keys = keys::<4>(&t);
    let holder = t.client().await;
    let guards = hold_all(&t, &holder, &keys).await;
    let waiter = t.warm_client(t.long_ttl()).await;
    let mut waiting = Box::pin(waiter.any(requests(&t, &keys)));
    assert!(timeout(stretched(SETTLE), &mut waiting).await.is_err(), "the pool is busy");
    assert_at_most_one_is_blocked(&t, &holder, &guards).await;
}

/// In a store with a queue, such a key is never free. The other keys are never released.
async fn waiter_gets_a_key_that_keeps_changing_hands(t: Test) {
    let keys = keys::<8>(&t);
    let holder = t.client().await;
    let kept = hold_all(&t, &holder, &keys[1..]).await;
    let rivals = t.warm_clients(3, t.normal_ttl()).await;
    let waiter = t.warm_client(t.long_ttl()).await;
    let take_turns = async |rival: &Client| loop {
        let guard = must_acquire(&**rival, t.request(&keys[0])).await;
        sleep(Duration::from_millis(50)).await;
        release(&guard).await;
    };
    let wait = async {
        sleep(SLACK).await;
        waiter.any(requests(&t, &keys)).await
    };
    let rivals = async {
        tokio::join!(take_turns(&rivals[0]), take_turns(&rivals[1]), take_turns(&rivals[2]))
    };
    let guard = tokio::select! {
        acquired = wait => acquired.expect("the waiter starved"),
        (never, ..) = rivals => never,
    };
    assert_eq!(guard.key().as_str(), keys[0]);
    for guard in kept.iter().chain([&guard]) {
        release(guard).await;
    }
}

async fn hand_over_costs_few_requests(t: Test) {
    const WAITERS: usize = 20;
    const HAND_OVERS: usize = 8;
    const MAX_REQUESTS: u64 = 60;
    let keys = keys::<100>(&t);
    let holder = t.client().await;
    let mut guards = hold_all(&t, &holder, &keys).await;
    let (client, network) = t.proxied_client().await;
    t.warm_up(&client, t.long_ttl()).await;
    // Requests are counted by their bytes, because a client can send several in one write. A MySQL
    // client cannot, and its long poll is one request that lists every key.
    let is_mysql = t.capabilities().name == "mysql";
    let traffic = || if is_mysql { network.most_writes() } else { network.most_request_bytes() };
    let before = traffic();
    for _ in 0..HAND_OVERS {
        let request = t.request(&t.key("first")).ttl(t.long_ttl());
        release(&must_acquire(&*client, request).await).await;
    }
    let per_request = ((traffic() - before) / (HAND_OVERS as u64 * 2)).max(1);

    let mut waiters = JoinSet::new();
    let add_waiter = |waiters: &mut JoinSet<_>| {
        let client = client.clone();
        let pool = requests(&t, &keys).into_iter().map(|each| each.timeout(t.long_ttl()));
        let pool: Vec<_> = pool.collect();
        waiters.spawn(async move { client.any(pool).await });
    };
    for _ in 0..WAITERS {
        add_waiter(&mut waiters);
    }
    sleep(stretched(SETTLE * 4)).await;
    // A Kubernetes client polls the keys for which it has no watch. Those requests grow with the time
    // that the hand-overs take, and not with their number.
    let mut idle_rate = 0.0;
    if t.capabilities().name == "k8s" {
        let before = traffic();
        let (idle_time, ()) = timed(sleep(SETTLE)).await;
        idle_rate = (traffic() - before) as f64 / idle_time.as_secs_f64();
    }

    let before = traffic();
    let started = Instant::now();
    for guard in &mut guards[..HAND_OVERS] {
        release(guard).await;
        let next = within(WAIT_LIMIT, "a waiter gets the key", waiters.join_next()).await;
        *guard = next.expect("no waiter").expect("task panicked").expect("any() failed");
        add_waiter(&mut waiters);
        sleep(Duration::from_millis(30)).await;
    }
    let polls = (idle_rate * started.elapsed().as_secs_f64()) as u64;
    let cost = (traffic() - before).saturating_sub(polls) / HAND_OVERS as u64 / per_request;
    assert!(cost <= MAX_REQUESTS, "a hand-over cost {cost} requests");

    waiters.shutdown().await;
    for guard in &guards {
        release(guard).await;
    }
    assert!(close(&client).await, "the client did not close");
}

async fn free_pool_takes_one_attempt(t: Test) {
    let client = t.faulty().await;
    let guard = client.any(requests(&t, &keys::<20>(&t))).await.expect("the pool is free");
    assert_eq!(client.count(Op::Attempt(Stage::Try)), 1);
    assert!(client.log().iter().all(|request| &request.key == guard.key()));
    release(&guard).await;
}

async fn only_free_key_is_found(t: Test) {
    let keys = keys::<24>(&t);
    let holder = t.client().await;
    let client = t.client().await;
    let guards = holder.all(requests(&t, &keys[1..])).await.expect("the pool is free");
    for round in 0..4 {
        let timeout = if round % 2 == 0 { Duration::ZERO } else { WAIT_LIMIT };
        let pool = requests(&t, &keys).into_iter().map(|request| request.timeout(timeout));
        let guard = client.any(pool).await.expect("the free key was not found");
        assert_safe!(guard.key().as_str() == keys[0], "a held key was granted");
        release(&guard).await;
    }
    guards.release().await.expect("release failed");
}

/// A read of the pool overtakes the delayed release.
async fn key_that_this_client_is_releasing_is_found(t: Test) {
    let keys = keys::<12>(&t);
    let holder = t.client().await;
    let client = t.faulty().await;
    let guards = hold_all(&t, &holder, &keys[1..]).await;
    client.every(Op::Release, Fault::Delay(Duration::from_millis(100)));
    for _ in 0..5 {
        let pool = requests(&t, &keys).into_iter().map(|request| request.timeout(Duration::ZERO));
        drop(client.any(pool).await.expect("the key of the dropped guard was not found"));
    }
    for guard in &guards {
        release(guard).await;
    }
}

async fn only_a_failed_call_is_reported_as_failed(t: Test) {
    let keys = keys::<6>(&t);
    let holder = t.client().await;
    let client = t.client().await;
    let mut events = client.core().events();
    let guards = hold_all(&t, &holder, &keys).await;
    let pool = |timeout| requests(&t, &keys).into_iter().map(move |each| each.timeout(timeout));

    // The reason is not `timeout` if the store is too slow to show in time that every key is busy.
    let mut expected = Vec::new();
    for timeout in [Duration::ZERO, Duration::from_millis(200)] {
        let result = client.any(pool(timeout)).await;
        expected.extend(result.as_ref().err().map(Error::reason));
        expect_not_acquired(result, "acquiring from a busy pool");
    }
    assert!(timeout(SETTLE, client.any(pool(WAIT_LIMIT))).await.is_err(), "the pool is busy");
    let free_one = async {
        sleep(SETTLE).await;
        release(&guards[3]).await;
    };
    let (guard, ()) = tokio::join!(client.any(pool(WAIT_LIMIT)), free_one);
    release(&guard.expect("the waiter got no key")).await;

    let mut outcomes = Vec::new();
    let mut waiting = 0;
    loop {
        let event = events.recv().await.expect("the events ended");
        let is_abandoned = event.claim.is_some_and(|claim| claim.is_abandoned);
        let (outcome, after_waiting) = match event.kind {
            EventKind::Waiting => {
                waiting += 1;
                continue;
            }
            EventKind::AcquireFailed { reason, after_waiting, .. } => (reason, after_waiting),
            EventKind::AcquireCancelled { after_waiting, .. } => ("cancelled", after_waiting),
            EventKind::Acquired { after_waiting, waited, .. } => {
                assert!(
                    waited >= SETTLE / 2,
                    "the wait of the whole call is reported as {waited:?}"
                );
                ("acquired", after_waiting)
            }
            EventKind::Released { .. } => break,
            _ => continue,
        };
        waiting -= i32::from(after_waiting);
        if !is_abandoned {
            outcomes.push(outcome);
        }
    }
    expected.extend(["cancelled", "acquired"]);
    assert_eq!(outcomes, expected);
    assert_eq!(waiting, 0, "a wait has no event that ends it");
    for guard in &guards {
        release(guard).await;
    }
}

async fn one_timeout_covers_the_pool(t: Test) {
    let keys = keys::<2>(&t);
    let holder = t.client().await;
    let rival = t.warm_client(t.long_ttl()).await;
    let guards = holder.all(requests(&t, &keys)).await.expect("the pool is free");
    for timeout in [Duration::ZERO, Duration::from_millis(900)] {
        // The shortest timeout applies to the whole pool.
        let mut pool = requests(&t, &keys);
        pool[1] = pool[1].clone().timeout(timeout);
        let (took, result) = timed(rival.any(pool)).await;
        let refusal = expect_not_acquired(result, "acquiring from a busy pool");
        assert!(refusal.to_string().contains("pool of 2"), "{refusal}");
        assert_safe!(took >= timeout, "gave up after {took:?} of {timeout:?}");
        check_elapsed(took, timeout + SLACK, "one timeout covers the pool");
    }
    guards.release().await.expect("release failed");
    for key in &keys {
        assert_no_leftovers(&t, &holder, key, Mode::Exclusive, "a timeout leaves no claim").await;
    }
}

async fn invalid_pools_are_rejected(t: Test) {
    let client = t.faulty().await;
    let key = t.key("a");
    let numbered = |count: usize| (0..count).map(|n| t.request(&format!("{key}-{n}"))).collect();
    let pools: [(Vec<Request>, &str); 5] = [
        (numbered(0), "this one has none"),
        (numbered(1025), "1 to 1024 keys"),
        (vec![t.request(&key), t.request(&key)], "twice"),
        (vec![t.request(&key).shared()], "exclusive"),
        (vec![t.request(&key), t.request("")], "key"),
    ];
    for (pool, cause) in pools {
        let error = expect_error(client.any(pool).await, "an invalid pool");
        let names_cause = error.to_string().contains(cause);
        assert!(matches!(error, Error::Configuration(_)) && names_cause, "{error}");
    }
    assert!(client.log().is_empty(), "an invalid request was sent to the store");
    release(&client.any(numbered(1024)).await.expect("the largest pool is valid")).await;
}

/// The pool is busy at first, so the call is dropped during its scan and during its wait.
async fn dropped_at_each_poll(t: Test) {
    let client = delayed_client(&t).await;
    let holder = t.client().await;
    for polls in 0..MAX_POLLS {
        let keys = keys::<2>(&t);
        let guards = holder.all(requests(&t, &keys)).await.expect("the pool is free");
        let sent = client.log().len();
        let has_scanned = || client.log().len() > sent + keys.len();
        let mut acquire = Box::pin(poll_times(client.any(requests(&t, &keys)), polls));
        let early = tokio::select! {
            polled = &mut acquire => Some(polled),
            () = eventually(WAIT_LIMIT, "the scan ends", has_scanned) => None,
        };
        guards.release().await.expect("release failed");
        let polled = match early {
            Some(polled) => polled,
            None => acquire.await,
        };
        let done = polled.cancel().is_some();
        let why = format!("cleanup of a pool's acquire dropped after {polls} polls");
        for key in &keys {
            assert_no_leftovers(&t, &holder, key, Mode::Exclusive, &why).await;
        }
        if done {
            return assert!(polls > 2, "too few polls to test cancellation");
        }
    }
    panic!("not granted within {MAX_POLLS} polls");
}
