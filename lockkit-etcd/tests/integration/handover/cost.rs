//! The server load of a hand-over does not depend on the number of waiters.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use conformance_tests::servers::Etcd;
use lockkit_core::LockExt;
use tokio::task::JoinSet;

use super::children::{Waiters, spawn_waiters};
use super::counters::Counters;
use super::fixture::*;

/// Measures `count` hand-overs between tasks of `clients`, which queue again after each release.
async fn measure_tasks(
    clients: usize,
    contenders: usize,
    count: usize,
    hold: Duration,
) -> Counters {
    let server = Etcd::start().unwrap();
    let holder = client(&url(&server));
    let clients: Vec<_> = (0..clients).map(|_| client(&url(&server))).collect();
    let guard = acquire(&holder).await;
    let grants = Arc::new(AtomicUsize::new(0));
    let (done, mut finished) = tokio::sync::mpsc::channel(1);
    let mut tasks = JoinSet::new();
    for n in 0..contenders {
        let lock = clients[n % clients.len()].clone();
        let grants = Arc::clone(&grants);
        let done = done.clone();
        tasks.spawn(async move {
            loop {
                let guard = acquire(&lock).await;
                if grants.fetch_add(1, Ordering::Relaxed) == count {
                    // Keep holding the lock until the counters have been read.
                    let _ = done.send(guard).await;
                    return;
                }
                if !hold.is_zero() {
                    tokio::time::sleep(hold).await;
                }
                guard.release().await.unwrap();
            }
        });
        tokio::task::block_in_place(|| wait_for_waiters(&server, n + 1));
    }
    let before = Counters::read(&server);
    guard.release().await.unwrap();
    let last = within("all hand-overs", finished.recv()).await.unwrap();
    // Wait until all other tasks have queued again.
    tokio::task::block_in_place(|| wait_for_waiters(&server, contenders - 1));
    let cost = Counters::since(&server, before);
    // An aborted task lives until it is polled again, and could acquire the lock in the meantime.
    tasks.shutdown().await;
    last.release().await.unwrap();
    for lock in clients.iter().chain([&holder]) {
        assert!(lock.close(TIMEOUT).await);
    }
    assert_eq!(queued_keys(&server), [], "the queue should be empty");
    cost
}

/// In each hand-over, the holder deletes its key and the notified waiter reads the queue. The
/// former holder then tries the uncontended transaction and queues again. Each task has its own client,
/// so that no claim follows another without a request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: slow"]
async fn a_hand_over_costs_the_same_with_8_and_with_64_contenders() {
    const COUNT: u64 = 300;
    // If a task's predecessor changes, its client keeps the former watch for 50 ms. That watch wakes no
    // waiter, but the server counts its events, so a round of the queue must take longer.
    const HOLD: Duration = Duration::from_millis(10);
    let few = measure_tasks(8, 8, COUNT as usize, HOLD).await;
    let many = measure_tasks(64, 64, COUNT as usize, HOLD).await;
    println!("{COUNT} hand-overs: with 8 {few:?}, with 64 {many:?}");
    for cost in [few, many] {
        // One release by the initial holder, and one per hand-over.
        assert_eq!(cost.deletes, COUNT + 1, "{cost:?}");
        assert_eq!(cost.releases, COUNT + 1, "{cost:?}");
        assert_eq!(cost.puts, COUNT, "expected one put per acquire: {cost:?}");
        // A waiter that happens to be reading can acquire before its event is sent. On a loaded
        // machine, that is common.
        assert!(
            (1..=COUNT + 1).contains(&cost.events),
            "more than one event per release: {cost:?}"
        );
        assert!(cost.entries <= 3 * (COUNT + 1), "{cost:?}");
        // A new waiter reads once more if the revision advanced before its watch started.
        assert!(cost.txns <= 4 * (COUNT + 1), "{cost:?}");
        assert!(cost.watches <= 2 * (COUNT + 1), "{cost:?}");
    }
}

/// Without reuse, every hand-over creates one watch and cancels one. A new watch can lag by 100 ms.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_reuse_watches() {
    const COUNT: u64 = 100;
    let cost = measure_tasks(1, 4, COUNT as usize, Duration::ZERO).await;
    assert!(cost.watches <= COUNT * 9 / 5, "too few watches were reused: {cost:?}");
}

/// Measures the hand-overs between `count` waiters in child processes, which each acquire once.
async fn measure_processes(processes: usize, count: usize) -> Counters {
    let server = Etcd::start().unwrap();
    let holder = client(&url(&server));
    let guard = acquire(&holder).await;
    let mut children = tokio::task::block_in_place(|| spawn_waiters(&server, processes, count));
    let before = Counters::read(&server);
    guard.release().await.unwrap();
    tokio::task::block_in_place(|| {
        let read_grants =
            |child: &mut Waiters| (0..count / processes).map(|_| child.next_grant()).count();
        assert_eq!(children.iter_mut().map(read_grants).sum::<usize>(), count);
    });
    // The server updates its counters after responding. This read waits for the earlier writes.
    assert_eq!(queued_keys(&server), [], "the queue should be empty");
    let cost = Counters::since(&server, before);
    assert!(holder.close(TIMEOUT).await);
    cost
}

/// The notified waiter reads once, unless it follows a claim of its own process. The others send no
/// requests.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: slow"]
async fn a_cross_process_hand_over_costs_the_same_with_8_and_with_64_contenders() {
    for (processes, count) in [(4, 8), (4, 64)] {
        let cost = measure_processes(processes, count).await;
        println!("{count} hand-overs over {processes} processes: {cost:?}");
        let handovers = count as u64;
        assert_eq!((cost.releases, cost.deletes), (handovers + 1, handovers + 1), "{cost:?}");
        assert!(cost.events <= handovers, "more than one event per waiter: {cost:?}");
        assert!(
            (processes as u64..=handovers).contains(&cost.txns),
            "more than one read per waiter: {cost:?}"
        );
        assert_eq!(cost.entries, handovers + 1, "only the releases are written: {cost:?}");
        assert_eq!(cost.puts, 0, "{cost:?}");
        assert!(cost.watches <= handovers, "{cost:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: slow"]
async fn a_hand_over_wakes_one_waiter() {
    const WAITERS: usize = 64;
    let server = Etcd::start().unwrap();
    let clients = [(); 4].map(|()| client(&url(&server)));
    let mut holder = acquire(&clients[0]).await;
    let mut waiters = std::collections::VecDeque::new();
    for n in 0..WAITERS {
        let lock = clients[(n + 1) % clients.len()].clone();
        waiters.push_back(tokio::spawn(async move { acquire(&lock).await }));
        tokio::task::block_in_place(|| wait_for_waiters(&server, n + 1));
    }
    while let Some(next) = waiters.pop_front() {
        let before = Counters::read(&server);
        holder.release().await.unwrap();
        holder = within("the next grant", next).await.unwrap();
        // Wait until the new holder's watch is cancelled.
        let left = waiters.len();
        tokio::task::block_in_place(|| wait_for_waiters(&server, left));
        let cost = Counters::since(&server, before);
        assert_eq!(
            (cost.events, cost.txns, cost.releases),
            (1, 1, 1),
            "more than one waiter was woken: {cost:?}"
        );
        assert_eq!((cost.entries, cost.puts, cost.deletes), (1, 0, 1), "{left} waiters: {cost:?}");
    }
    holder.release().await.unwrap();
}
