//! Acquisition order with the server-side queue (`fair=true`).

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use conformance_tests::is_on_time;
use conformance_tests::servers::Redis;
use lockkit_core::{DistributedLock, LockExt};
use tokio::task::JoinSet;

use super::children::{KEY, Waiters};
use crate::helpers::single_server::*;

/// The maximum lifetime of a queue entry that is not refreshed.
const QUEUE_ENTRY_TTL: Duration = Duration::from_secs(2);

/// One client acquires and releases in a tight loop. All queued waiters acquire before its next
/// turn.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_looping_client_does_not_starve_waiters() {
    let server = Redis::start().unwrap();
    let busy = client(&server, "fair=true");
    let others: Vec<_> = (0..5).map(|_| client(&server, "fair=true")).collect();
    for _ in 0..20 {
        let order = Arc::new(Mutex::new(Vec::new()));
        let guard = must_acquire(&busy, long_lived(KEY)).await;
        let mut waiters = JoinSet::new();
        for (n, lock) in others.iter().enumerate() {
            let acquire = lock.acquire(long_lived(KEY));
            let order = Arc::clone(&order);
            waiters.spawn(async move {
                let guard = acquire.await.unwrap();
                order.lock().unwrap().push(n);
                guard.release().await.unwrap();
            });
            wait_for_waiters(&busy, KEY, n + 1).await;
        }
        let looping = {
            let busy = busy.clone();
            let order = Arc::clone(&order);
            tokio::spawn(async move {
                guard.release().await.unwrap();
                while order.lock().unwrap().len() < 10 {
                    let guard = must_acquire(&busy, long_lived(KEY)).await;
                    order.lock().unwrap().push(BUSY_CLIENT_ID);
                    guard.release().await.unwrap();
                }
            })
        };
        within(TEST_TIMEOUT, "all waiters acquire", waiters.join_all()).await;
        within(TEST_TIMEOUT, "the looping client finishes", looping).await.unwrap();
        let order = order.lock().unwrap().clone();
        assert_eq!(
            order[..5],
            [0, 1, 2, 3, 4],
            "the waiters should acquire in arrival order: {order:?}"
        );
    }
}

/// A waiter refreshes its queue entry in time, whatever poll interval is configured.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queue_entry_survives_a_long_poll_interval() {
    let server = Redis::start().unwrap();
    let [holder, lock, newcomer] =
        ["", "poll_min=9s&poll_max=9s", ""].map(|p| client(&server, &format!("fair=true&{p}")));
    for ttl in [Duration::from_secs(30), Duration::from_millis(300)] {
        let guard = must_acquire(&holder, long_lived(KEY)).await;
        let request = long_lived(KEY).ttl(ttl).op_timeout(Duration::from_secs(2));
        let first = tokio::spawn(lock.acquire(request));
        wait_for_waiters(&holder, KEY, 1).await;
        tokio::time::sleep(ttl.min(QUEUE_ENTRY_TTL) + Duration::from_secs(1)).await;
        let info = holder.inspect(guard.key()).await.unwrap();
        assert_eq!(info.and_then(|holder| holder.waiting), Some(1), "the queue entry expired");
        let second = tokio::spawn(newcomer.acquire(long_lived(KEY)));
        wait_for_waiters(&holder, KEY, 2).await;
        guard.release().await.unwrap();
        let guard = within(QUEUE_ENTRY_TTL, "the first waiter", first).await.unwrap().unwrap();
        assert!(!second.is_finished());
        guard.release().await.unwrap();
        within(TEST_TIMEOUT, "the second waiter", second)
            .await
            .unwrap()
            .unwrap()
            .release()
            .await
            .unwrap();
    }
}

/// Identifies the looping client in the recorded order.
const BUSY_CLIENT_ID: usize = 99;

/// Five killed waiters delay the queue by one entry TTL in total.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queue_entries_of_killed_waiters_expire_concurrently() {
    let server = Redis::start().unwrap();
    let holder = client(&server, "fair=true");
    let lock = client(&server, "fair=true");
    let guard = must_acquire(&holder, long_lived(KEY)).await;
    let mut dead: Vec<_> = (0..5).map(|_| Waiters::start(&server, "fair=true", 1)).collect();
    dead.iter_mut().for_each(|child| child.wait_for_line("all queued"));
    wait_for_waiters(&holder, KEY, 5).await;
    let waiter = tokio::spawn(lock.acquire(long_lived(KEY)));
    wait_for_waiters(&holder, KEY, 6).await;
    dead.iter_mut().for_each(Waiters::kill);
    let start = Instant::now();
    guard.release().await.unwrap();
    let next = within(TEST_TIMEOUT, "the live waiter acquires", waiter).await.unwrap().unwrap();
    let took = start.elapsed();
    println!("acquired after {took:?}");
    assert!(
        is_on_time(took, 2 * QUEUE_ENTRY_TTL),
        "five killed waiters blocked the lock for {took:?}"
    );
    next.release().await.unwrap();
}
