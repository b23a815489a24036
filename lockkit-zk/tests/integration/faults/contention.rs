//! Many waiters on one key, checked against the server's counters.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::servers::{Disconnect, Framing, Proxy, Zookeeper};
use conformance_tests::{is_on_time, passed_in_own_process};
use lockkit_core::{LockExt, Request};
use tokio::task::JoinSet;

use super::fixture::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_wakes_only_one_of_200_waiters() {
    const WAITERS: u64 = 200;
    if passed_in_own_process() {
        return;
    }
    let server = Zookeeper::builder().set("maxSessionTimeout", 600_000).start().unwrap();
    // No poll, renewal or orphan sweep adds to the packet counts.
    let params = format!("ttl=600s&poll_min=300s&poll_max=300s&{LONG_TIMEOUTS}");
    // With fewer clients, each would be backlogged, and keep only one place.
    let clients = [(); 8].map(|()| client(&[server.address()], &params));
    let mut guard = must_acquire(&clients[0], "queue").await;
    let mut waiters = JoinSet::new();
    for n in 0..WAITERS {
        let acquire = clients[n as usize % 8].acquire(Request::new("queue").wait_forever());
        waiters.spawn(acquire);
    }
    server.wait_until_watches(WAITERS, TIMEOUT).unwrap();
    wait_until_idle(&server).await;
    for remaining in (WAITERS - 5..WAITERS).rev() {
        let packets = server.packets().unwrap();
        let start = Instant::now();
        guard.release().await.unwrap();
        let next = within(TIMEOUT, "the next waiter acquires", waiters.join_next()).await;
        guard = next.unwrap().unwrap().unwrap();
        assert_eq!(server.metric("zk_watch_count").unwrap(), remaining, "several waiters woke");
        // Three packets for the hand-over (delete, quorum write, list), and an allowance for the
        // test's own queries and the pings of eight sessions.
        let sent = server.packets().unwrap() - packets;
        let pings = 8 * (start.elapsed().as_millis() as u64 / 200 + 1);
        assert!(sent <= 3 + 4 + pings, "{sent} packets for one hand-over with {remaining} waiters");
    }
    // Cancelled waiters must remove their watches.
    waiters.shutdown().await;
    guard.release().await.unwrap();
    server.wait_until_watches(0, TIMEOUT).unwrap();
    wait_for_queue_len(&server, "queue", 0).await;
}

/// Waits until the server receives nothing but pings.
async fn wait_until_idle(server: &Zookeeper) {
    let mut last = server.packets().unwrap();
    loop {
        tokio::time::sleep(Duration::from_millis(50)).await;
        let now = server.packets().unwrap();
        if now <= last + 3 {
            return;
        }
        last = now;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn releasing_any_permit_notifies_the_next_waiter() {
    let lock = client(&[server().address()], RARE_POLLS);
    let permit =
        || Request::new("queue-permits").wait_forever().permit(NonZeroU32::new(3).unwrap());
    let mut held = Vec::new();
    for _ in 0..3 {
        held.push(lock.acquire(permit()).await.unwrap());
    }
    let mut waiters = std::collections::VecDeque::new();
    for n in 4..10 {
        waiters.push_back(tokio::spawn(lock.acquire(permit())));
        wait_for_queue_len(server(), "queue-permits", n).await;
    }
    // Release the newest permit first, so that the release order differs from the queue order.
    while let Some(next) = waiters.pop_front() {
        held.pop().unwrap().release().await.unwrap();
        let start = Instant::now();
        let next = within(TIMEOUT, "the next permit", next).await;
        assert!(is_on_time(start.elapsed(), Duration::from_secs(3)), "{:?}", start.elapsed());
        held.insert(0, next.unwrap().unwrap());
        assert!(waiters.iter().all(|waiter| !waiter.is_finished()));
    }
    for guard in held {
        guard.release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_try_acquires_have_one_winner_and_leave_no_extra_nodes() {
    let clients = [(); 10].map(|()| client(&[server().address()], LONG_TIMEOUTS));
    for lock in &clients {
        must_acquire(lock, "queue-warm").await.release().await.unwrap();
    }
    for _ in 0..30 {
        let mut tries = JoinSet::new();
        for lock in &clients {
            tries.spawn(lock.try_acquire("queue-try"));
        }
        let grants: Vec<_> =
            tries.join_all().await.into_iter().filter_map(Result::unwrap).collect();
        assert_eq!(grants.len(), 1);
        assert_eq!(queue(server(), "queue-try").len(), 1);
        grants[0].release().await.unwrap();
    }
}

/// A waiter that times out must not leave a node that blocks later waiters.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timed_out_waiters_do_not_block_the_queue() {
    const TASKS: usize = 20;
    const MIN_GRANTS: usize = 10;
    if passed_in_own_process() {
        return;
    }
    let clients = [(); 4].map(|()| client(&[server().address()], ""));
    for lock in &clients {
        must_acquire(lock, "queue-warm").await.release().await.unwrap();
    }
    let grants = Arc::new(AtomicUsize::new(0));
    let deadline = Instant::now() + Duration::from_secs(40);
    let mut tasks = JoinSet::new();
    for n in 0..TASKS {
        let lock = clients[n % 4].clone();
        let grants = Arc::clone(&grants);
        // Some waiters are patient. With equal timeouts, the head of a FIFO queue always has the
        // least time left, and on a slow machine it times out before it can complete its grant.
        // The others stop after 20 tries, or they would create nodes faster than a slow machine
        // deletes them.
        let (timeout, tries) = if n % 10 == 0 { (10_000, usize::MAX) } else { (50, 20) };
        tasks.spawn(async move {
            for _ in 0..tries {
                if grants.load(Ordering::Relaxed) >= MIN_GRANTS || Instant::now() >= deadline {
                    break;
                }
                let wait = Request::new("queue-short").timeout(Duration::from_millis(timeout));
                if let Ok(guard) = lock.acquire(wait).await {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    guard.release().await.unwrap();
                    grants.fetch_add(1, Ordering::Relaxed);
                }
            }
        });
    }
    tasks.join_all().await;
    let grants = grants.load(Ordering::Relaxed);
    let nodes = queue(server(), "queue-short").len();
    assert!(grants >= MIN_GRANTS, "only {grants} grants in 40 s, with {nodes} nodes left");
    wait_for_queue_len(server(), "queue-short", 0).await;
}

/// On reconnect the driver restores all watches, which fails if their paths exceed 128 KiB.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_with_many_waiters_survives_a_reconnect() {
    const WAITERS: u64 = 600;
    // A client with more waiters for one key would keep only one of them in the queue.
    const WAITERS_PER_KEY: u64 = 30;
    // Each path takes about 260 bytes of the 96 KiB watch quota.
    const MIN_WATCHES: u64 = 300;
    if passed_in_own_process() {
        return;
    }
    let server = Zookeeper::builder().set("maxSessionTimeout", 60_000).start().unwrap();
    let proxy = Proxy::start_framed(server.address(), Framing::Raw).unwrap();
    // A renewal or release can queue behind hundreds of large listings.
    let params = "ttl=60s&op_timeout=20s&connect_timeout=10s&poll_min=3s&poll_max=3s";
    let lock = client(&[proxy.address()], params);
    let mut guards = Vec::new();
    let mut waiters = JoinSet::new();
    for n in 0..WAITERS / WAITERS_PER_KEY {
        let key = format!("queue-{n}-{}", "x".repeat(200));
        guards.push(must_acquire(&lock, &*key).await);
        for _ in 0..WAITERS_PER_KEY {
            waiters.spawn(lock.acquire(Request::new(&key).wait_forever()));
        }
        wait_for_queue_len(&server, &key, WAITERS_PER_KEY as usize + 1).await;
    }
    // Waiters beyond the quota must poll instead.
    let watches = || server.metric("zk_watch_count").unwrap();
    eventually(Strict(TIMEOUT), "waiters within the quota set watches", || {
        watches() >= MIN_WATCHES
    })
    .await;
    assert!(watches() < WAITERS - 100, "{}", watches());
    proxy.disconnect(Disconnect::Reset);
    within(TIMEOUT, "the release completes", guards[0].release()).await.unwrap();
    let next = within(TIMEOUT, "the next waiter acquires", waiters.join_next()).await;
    next.unwrap().unwrap().unwrap().release().await.unwrap();
}
