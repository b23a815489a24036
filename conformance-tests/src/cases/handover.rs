//! Passing a released lock to the next waiter (a hand-over): how many acquire attempts that takes,
//! and the order in which waiters acquire.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockkit_core::{DistributedLock, LockExt, Stage};
use tokio::time::Instant;

use crate::cases::case::case_group;
use crate::faulty::{Fault, Faulty, LogEntry, Op, Outcome};
use crate::fixture::check::{must_acquire, release, within};
use crate::fixture::context::{Test, WAIT_LIMIT};
use crate::fixture::eventually::eventually;

// `case_group!` in `case.rs` explains the requirements and tags that follow the case names.
case_group! { "handover";
    two_hundred_waiters_of_one_client heavy long;
    waiters_of_several_clients heavy;
    waiter_polls_at_a_bounded_rate;
    fifo_across_clients [Fair];
    busy_client_does_not_starve_others [Fair];
    fifo_within_one_client;
}

/// The shortest interval at which a waiter polls the store.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);

fn count_attempts(client: &Faulty) -> usize {
    [Stage::Try, Stage::First, Stage::Wait].iter().map(|s| client.count(Op::Attempt(*s))).sum()
}

/// Spawns `n` waiters that release as soon as they acquire.
fn spawn_waiters(
    client: &Arc<Faulty>,
    t: &Test,
    key: &str,
    n: usize,
) -> Vec<tokio::task::JoinHandle<()>> {
    (0..n)
        .map(|_| {
            let acquire = client.acquire(t.request(key).timeout(Duration::from_secs(60)));
            tokio::spawn(async move { release(&acquire.await.expect("acquire failed")).await })
        })
        .collect()
}

/// The number of claims that have an attempt among the `requests`.
fn count_claims<'a>(requests: impl IntoIterator<Item = &'a LogEntry>) -> usize {
    let attempts = requests.into_iter().filter(|request| matches!(request.op, Op::Attempt(_)));
    attempts.map(|request| request.token).collect::<HashSet<_>>().len()
}

async fn wait_for_waiters(client: &Faulty, n: usize) {
    // With a fair store, waiters queue in the store until their client is backlogged, so count those that
    // have sent an attempt too. With other stores, they queue in the client. A task whose first attempt
    // is still in flight has not joined that queue yet.
    let waiting = || {
        if client.core().capabilities().fair {
            count_claims(&client.log()) + client.core().waiting() >= n
        } else {
            client.core().waiting() == n
        }
    };
    eventually(WAIT_LIMIT, &format!("{n} tasks are waiting"), waiting).await;
}

/// Waits until the store has responded to the first acquire attempts of `n` waiters, which
/// determines their queue positions.
async fn wait_until_queued_in_store(client: &Faulty, n: usize) {
    let completed = |request: &&LogEntry| request.outcome != Outcome::Open;
    let queued = client.logged(|log| count_claims(log.iter().filter(completed)) >= n);
    within(WAIT_LIMIT, "the store queues the waiter", queued).await;
}

async fn two_hundred_waiters_of_one_client(t: Test) {
    let key = t.key("a");
    let holder = t.client().await;
    let client = t.faulty().await;
    let guard = must_acquire(&*holder, t.request(&key).ttl(t.long_ttl())).await;
    let first = spawn_waiters(&client, &t, &key, 1);
    wait_for_waiters(&client, 1).await;
    let others = spawn_waiters(&client, &t, &key, 199);
    wait_for_waiters(&client, 200).await;
    let before = count_attempts(&client);
    let start = Instant::now();
    release(&guard).await;
    for waiter in first.into_iter().chain(others) {
        waiter.await.expect("a waiter panicked");
    }
    let sent = count_attempts(&client) - before;
    let limit = max_attempts(&t, 1, 200, start.elapsed());
    assert!(sent <= limit, "{sent} attempts for 200 hand-overs, expected at most {limit}");
}

/// The most attempts that `waiters` of `clients` may need until each has acquired once.
fn max_attempts(t: &Test, clients: usize, waiters: usize, elapsed: Duration) -> usize {
    // A release notifies one waiter per client. Without a queue in the store, the next waiter of
    // the releasing client can make two more attempts: when it reaches the head of the local queue,
    // and when the release returns.
    let (extra, pollers) = if t.capabilities().fair { (1, waiters) } else { (2, clients) };
    let polls = elapsed.as_millis() / MIN_POLL_INTERVAL.as_millis() + 1;
    let polls = usize::try_from(polls).expect("the poll count overflowed");
    waiters * (clients + extra) + pollers * polls
}

async fn waiters_of_several_clients(t: Test) {
    let key = t.key("a");
    let holder = t.client().await;
    let guard = must_acquire(&*holder, t.request(&key).ttl(t.long_ttl())).await;
    let mut clients = Vec::new();
    let mut tasks = Vec::new();
    for _ in 0..4 {
        let client = t.faulty().await;
        tasks.extend(spawn_waiters(&client, &t, &key, 15));
        wait_for_waiters(&client, 15).await;
        clients.push(client);
    }
    let before: usize = clients.iter().map(|client| count_attempts(client)).sum();
    let start = Instant::now();
    release(&guard).await;
    for waiter in tasks {
        waiter.await.expect("a waiter panicked");
    }
    let sent = clients.iter().map(|client| count_attempts(client)).sum::<usize>() - before;
    let limit = max_attempts(&t, 4, 60, start.elapsed());
    assert!(sent <= limit, "{sent} attempts for 60 hand-overs, expected at most {limit}");
}

async fn waiter_polls_at_a_bounded_rate(t: Test) {
    let key = t.key("a");
    let holder = t.client().await;
    let client = t.faulty().await;
    let guard = must_acquire(&*holder, t.request(&key).ttl(t.long_ttl())).await;
    let mut waiting = tokio::spawn(client.acquire(t.request(&key)));
    let time = Duration::from_secs(3);
    assert!(tokio::time::timeout(time, &mut waiting).await.is_err());
    let sent = count_attempts(&client);
    assert!(sent <= 3 + 30, "{sent} attempts in {time:?}: polls are less than 100 ms apart");
    assert!(sent >= 4, "only {sent} attempts in {time:?}: the fallback poll is missing");
    release(&guard).await;
    release(&waiting.await.unwrap().expect("acquire failed")).await;
}

async fn fifo_across_clients(t: Test) {
    let key = t.key("a");
    let holder = t.client().await;
    let guard = must_acquire(&*holder, t.request(&key).ttl(t.long_ttl())).await;
    let order = Arc::new(Mutex::new(Vec::new()));
    let mut clients = Vec::new();
    for _ in 0..3 {
        clients.push(t.faulty().await);
    }
    let mut tasks = Vec::new();
    for n in 0..12 {
        let client = &clients[n % 3];
        let before = count_claims(&client.log());
        let acquire = client.acquire(t.request(&key));
        let order = Arc::clone(&order);
        tasks.push(tokio::spawn(async move {
            let guard = acquire.await.expect("acquire failed");
            order.lock().unwrap().push(n);
            release(&guard).await;
        }));
        wait_until_queued_in_store(client, before + 1).await;
    }
    release(&guard).await;
    for waiter in tasks {
        waiter.await.expect("a waiter panicked");
    }
    assert_eq!(*order.lock().unwrap(), (0..12).collect::<Vec<_>>(), "grants are not in FIFO order");
}

async fn busy_client_does_not_starve_others(t: Test) {
    let key = t.key("a");
    let busy = t.client().await;
    let request = t.request(&key);
    let looping = tokio::spawn(async move {
        loop {
            release(&must_acquire(&*busy, request.clone()).await).await;
            // On a fair in-memory lock, an uncontended cycle never yields, which `abort` needs.
            tokio::task::coop::consume_budget().await;
        }
    });
    for client in t.clients(5).await {
        let next = client.acquire(t.request(&key));
        let next =
            within(t.max_wake_latency(), "a waiter acquires while another client loops", next);
        release(&next.await.expect("acquire failed")).await;
    }
    looping.abort();
    let _ = looping.await;
}

async fn fifo_within_one_client(t: Test) {
    let key = t.key("a");
    let holder = t.client().await;
    let client = t.faulty().await;
    let guard = must_acquire(&*holder, t.request(&key).ttl(t.long_ttl())).await;
    let order = Arc::new(Mutex::new(Vec::new()));
    let mut tasks = Vec::new();
    for n in 0..8 {
        // Use a long `op_timeout`, because the next waiter may overtake a waiter whose acquire
        // attempt has been in flight for a quarter of `op_timeout`.
        let request = t.request(&key).ttl(t.long_ttl()).op_timeout(t.long_ttl() / 3);
        let acquire = client.acquire(request);
        let order = Arc::clone(&order);
        tasks.push(tokio::spawn(async move {
            let guard = acquire.await.expect("acquire failed");
            order.lock().unwrap().push(n);
            release(&guard).await;
        }));
        wait_for_waiters(&client, n + 1).await;
        if t.capabilities().fair {
            wait_until_queued_in_store(&client, n + 1).await;
        }
        tokio::time::sleep(Duration::from_millis(40)).await;
    }
    // Attempts that are in flight together can reach the store in any order. The first waiter's goes alone,
    // and is slow enough to make a chain worthwhile.
    let later = (0..12).map(|_| t.random(0..4) * 10);
    for millis in [10, 20, 0].into_iter().chain(later) {
        client.next(Op::Attempt(Stage::Wait), Fault::Delay(Duration::from_millis(millis)));
    }
    release(&guard).await;
    for waiter in tasks {
        waiter.await.expect("a waiter panicked");
    }
    assert_eq!(*order.lock().unwrap(), (0..8).collect::<Vec<_>>(), "grants are not in FIFO order");
}
