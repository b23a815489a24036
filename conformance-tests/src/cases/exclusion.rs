//! Mutual exclusion: a key has one holder at a time.

use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use lockkit_core::{LockExt, Mode};

use crate::cases::case::case_group;
use crate::fixture::check::{
    assert_busy, assert_free, assert_safe, must_acquire, must_try_acquire, release, within,
};
use crate::fixture::context::{Client, Test};
use crate::fixture::nested::assert_times_out;
use crate::fixture::simulated::now;
use crate::fixture::timing::check_elapsed;

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "exclusion";
    free_key_is_granted(modes);
    held_key_is_refused_and_free_after_release safety;
    same_client_cannot_acquire_twice safety;
    counter_stays_exact_with_a_hundred_tasks heavy safety;
    one_of_ten_gets_a_free_key safety;
    one_of_ten_gets_an_expired_key [Expires] safety;
    names_are_independent;
    thousand_names_in_one_client [ManyClaims] heavy;
    guard_moves_between_threads;
    tokens_never_repeat engine;
}

async fn free_key_is_granted(t: Test, mode: Mode) {
    let key = t.key("a");
    let client = t.client().await;
    let requested = now();
    let guard =
        must_try_acquire(&*client, t.request_with_mode(&key, mode), "the key was never held").await;
    assert!(guard.is_held() && guard.ensure_held().is_ok());
    assert_eq!((guard.key().as_str(), guard.mode()), (key.as_str(), mode));
    assert!(guard.remaining() <= t.normal_ttl(), "remaining() is more than the TTL");
    let lease = guard.remaining() + now().since(requested);
    assert!(lease > t.normal_ttl() / 2, "a new claim is valid for only {lease:?}");
    assert!(guard.loss().is_none());
    release(&guard).await;
    assert!(!guard.is_held() && guard.ensure_held().is_err() && guard.deadline().is_none());
}

async fn held_key_is_refused_and_free_after_release(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.request(&key)).await;
    assert_busy(&*b, t.request(&key), "another client holds it").await;
    release(&guard).await;
    let again = must_try_acquire(&*b, t.request(&key), "its holder released it").await;
    assert_busy(&*a, t.request(&key), "another client holds it").await;
    release(&again).await;
}

async fn same_client_cannot_acquire_twice(t: Test) {
    let key = t.key("a");
    let a = t.client().await;
    let b = t.client().await;
    let guard = must_acquire(&*a, t.request(&key)).await;
    let same = Arc::clone(&a);
    for (what, client) in [("the same client", &a), ("its clone", &same), ("another client", &b)] {
        let late = assert_times_out(&**client, &t.request(&key), what).await;
        check_elapsed(late, Duration::from_millis(50), what);
    }
    release(&guard).await;
}

/// A counter that panics or loses updates if two tasks use it concurrently.
#[derive(Default)]
struct RacyCounter {
    inside: AtomicBool,
    number: AtomicU32,
    fences: Mutex<Vec<u64>>,
}

impl RacyCounter {
    async fn enter(&self, fence: Option<u64>) {
        assert_safe!(!self.inside.swap(true, Ordering::SeqCst), "two holders at the same time");
        self.fences.lock().unwrap().extend(fence);
        let number = self.number.load(Ordering::SeqCst);
        tokio::time::sleep(Duration::from_micros(200)).await;
        self.number.store(number + 1, Ordering::SeqCst);
        self.inside.store(false, Ordering::SeqCst);
    }
}

async fn counter_stays_exact_with_a_hundred_tasks(t: Test) {
    let key = t.key("a");
    let clients = t.clients(4).await;
    let counter = Arc::new(RacyCounter::default());
    let tasks = (0..100).map(|n| {
        let client = Arc::clone(&clients[n % clients.len()]);
        let counter = Arc::clone(&counter);
        let request = t.request(&key).timeout(Duration::from_secs(60));
        tokio::spawn(async move {
            for _ in 0..3 {
                let guard = must_acquire(&*client, request.clone()).await;
                counter.enter(guard.fence()).await;
                release(&guard).await;
            }
        })
    });
    for task in tasks.collect::<Vec<_>>() {
        task.await.unwrap();
    }
    assert_safe!(counter.number.load(Ordering::SeqCst) == 300, "updates were lost");
    let fences = counter.fences.lock().unwrap();
    assert_safe!(
        fences.is_sorted_by(|a, b| a < b),
        "fencing tokens do not increase in grant order"
    );
}

async fn race_for_key(clients: &[Client], t: &Test, key: &str) -> usize {
    let tries = clients.iter().map(|client| {
        let client = Arc::clone(client);
        let request = t.request(key).ttl(t.long_ttl());
        tokio::spawn(async move { client.try_acquire(request).await.expect("try_acquire failed") })
    });
    let mut guards = Vec::new();
    for attempt in tries.collect::<Vec<_>>() {
        guards.extend(attempt.await.unwrap());
    }
    for guard in &guards {
        // If there were two winners, one release may report a loss. The caller checks the count.
        let _ = guard.release().await;
    }
    guards.len()
}

async fn one_of_ten_gets_a_free_key(t: Test) {
    let clients = t.warm_clients(10, t.long_ttl()).await;
    for round in 0..10 {
        let winners = race_for_key(&clients, &t, &t.key("a")).await;
        assert_safe!(
            winners <= 1,
            "round {round}: {winners} winners among ten concurrent attempts"
        );
        assert_eq_unless_starved!(
            winners,
            1,
            "round {round}: no winners among ten concurrent attempts"
        );
    }
}

async fn one_of_ten_gets_an_expired_key(t: Test) {
    let clients = t.warm_clients(10, t.long_ttl()).await;
    for round in 0..3 {
        let key = t.key("a");
        let expired = must_acquire(&*clients[0], t.short_request(&key).renew(false)).await;
        t.wait_for_expiry().await;
        let winners = race_for_key(&clients, &t, &key).await;
        assert_safe!(
            winners <= 1,
            "round {round}: {winners} winners among ten concurrent attempts"
        );
        assert_eq_unless_starved!(
            winners,
            1,
            "round {round}: no winners among ten concurrent attempts"
        );
        drop(expired);
    }
}

async fn names_are_independent(t: Test) {
    let a = t.key("a");
    let b = t.key("b");
    let client = t.client().await;
    let first = must_acquire(&*client, t.request(&a)).await;
    let second = must_try_acquire(&*client, t.request(&b), "only another key is held").await;
    release(&first).await;
    assert!(second.is_held(), "releasing one key ended the claim on another");
    release(&second).await;
}

async fn thousand_names_in_one_client(t: Test) {
    let client = t.client().await;
    let other = t.client().await;
    let keys: Vec<String> = (0..1000).map(|_| t.key("n")).collect();
    let tasks = keys.iter().map(|key| {
        let client = Arc::clone(&client);
        let request = t.request(key).ttl(t.long_ttl());
        tokio::spawn(async move { must_acquire(&*client, request).await })
    });
    let mut guards = Vec::new();
    for task in tasks.collect::<Vec<_>>() {
        guards.push(task.await.unwrap());
    }
    assert!(guards.iter().all(lockkit_core::Guard::is_held), "not all of the 1000 keys are held");
    assert_busy(&*other, t.request(&keys[500]), "all 1000 keys are held").await;
    for guard in &guards {
        release(guard).await;
    }
    assert_free(&*other, t.request(&keys[500]), "all 1000 keys were released").await;
}

async fn guard_moves_between_threads(t: Test) {
    let key = t.key("a");
    let client = t.client().await;
    for _ in 0..50 {
        let guard = must_acquire(&*client, t.request(&key)).await;
        let guard = tokio::spawn(async move {
            tokio::task::yield_now().await;
            guard
        });
        let guard = within(t.short_ttl(), "the other task returns the guard", guard).await.unwrap();
        let released = tokio::spawn(async move { guard.release().await });
        released.await.unwrap().expect("a release from another task failed");
    }
}

async fn tokens_never_repeat(t: Test) {
    let key = t.key("a");
    let clients = t.clients(2).await;
    let mut seen = std::collections::HashSet::new();
    for client in &clients {
        for _ in 0..5000 {
            // The claim token is generated before any request is sent.
            let unsent = client.core().acquire(t.request(&key), |claim| {
                assert!(seen.insert(claim.token), "duplicate token");
                client.contend(claim)
            });
            drop(unsent);
        }
    }
}
