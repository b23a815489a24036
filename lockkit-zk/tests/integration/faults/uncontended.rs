//! The uncontended fast path, and the events that must disable it.

use std::time::{Duration, Instant};

use conformance_tests::servers::Zookeeper;
use lockkit_core::LockExt;
use lockkit_zk::ZkLock;

use super::fixture::*;

/// Starts a server, and cycles `KEY` until the client uses the fast path.
async fn warm_up_fast_path() -> (Zookeeper, ZkLock) {
    let server = Zookeeper::start().unwrap();
    let lock = client(&[server.address()], LONG_TIMEOUTS);
    for _ in 0..3 {
        must_acquire(&lock, KEY).await.release().await.unwrap();
    }
    server.wait_until_watches(1, TIMEOUT).unwrap();
    must_acquire(&lock, KEY).await.release().await.unwrap();
    (server, lock)
}

const KEY: &str = "uncontended";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_uncontended_cycle_sends_two_requests() {
    const CYCLES: u64 = 100;
    let (server, lock) = warm_up_fast_path().await;
    let packets = server.packets().unwrap();
    let start = Instant::now();
    for _ in 0..CYCLES {
        must_acquire(&lock, KEY).await.release().await.unwrap();
    }
    let sent = server.packets().unwrap() - packets;
    // Allow for the session's pings.
    let pings = start.elapsed().as_millis() as u64 / 200 + 2;
    assert!(sent <= 2 * CYCLES + pings, "{sent} packets for {CYCLES} cycles");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_fast_path_detects_a_rival() {
    let (server, lock) = warm_up_fast_path().await;
    let rival = client(&[server.address()], LONG_TIMEOUTS);
    for _ in 0..3 {
        let guard = must_acquire(&rival, KEY).await;
        assert!(lock.try_acquire(KEY).await.unwrap().is_none());
        guard.release().await.unwrap();
        for _ in 0..3 {
            let guard = must_acquire(&lock, KEY).await;
            assert!(rival.try_acquire(KEY).await.unwrap().is_none());
            guard.release().await.unwrap();
        }
    }
}

/// ZooKeeper deletes empty containers, and the sequence restarts when one is recreated.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_fast_path_detects_a_recreated_lock_node() {
    let (server, lock) = warm_up_fast_path().await;
    let rival = client(&[server.address()], LONG_TIMEOUTS);
    let guard = must_acquire(&lock, KEY).await;
    let last = holder_sequence(&server);
    guard.release().await.unwrap();
    assert!(server.delete(&format!("/{KEY}")).unwrap());
    let mut guard = must_acquire(&rival, KEY).await;
    while holder_sequence(&server) < last {
        guard.release().await.unwrap();
        guard = must_acquire(&rival, KEY).await;
    }
    // This claim gets exactly the sequence number that the fast path expects.
    assert!(lock.try_acquire(KEY).await.unwrap().is_none());
    guard.release().await.unwrap();
    let guard =
        within(Duration::from_secs(5), "the lock is free", lock.acquire(KEY)).await.unwrap();
    guard.release().await.unwrap();
}

fn holder_sequence(server: &Zookeeper) -> u32 {
    let node = queue(server, KEY).remove(0);
    node[node.len() - 10..].parse().unwrap()
}
