//! Queue entries that are deleted externally, created twice or written by another application.

use std::time::{Duration, Instant};

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::is_on_time;
use conformance_tests::servers::{Etcd, Toward};
use lockkit_core::{DistributedLock, Key, LockExt, Request, Which};

use super::{KEY, PROMPTLY, RARE_POLLS, long_wait, wait_for_queue_len};
use crate::clients::*;

/// How the test removes a waiter's key.
#[derive(Debug, Clone, Copy)]
enum Removal {
    LeaseRevoked,
    KeyDeleted,
}

async fn check_removed_waiter_queues_again(removal: Removal) {
    let server = Etcd::start().unwrap();
    let [holder, waiter, successor] = [(); 3].map(|()| client(&[server.address()], "ttl=6s"));
    let held = must_acquire(&holder, KEY).await;
    let mut second = tokio::spawn(waiter.acquire(long_wait(KEY)));
    wait_for_queue_len(&server, 2).await;
    let third = tokio::spawn(successor.acquire(long_wait(KEY)));
    wait_for_queue_len(&server, 3).await;
    let entry = server.keys(PREFIX).unwrap().remove(1);
    match removal {
        Removal::LeaseRevoked => server.revoke(entry.lease).unwrap(),
        Removal::KeyDeleted => assert!(server.delete(&entry.key).unwrap()),
    }
    held.release().await.unwrap();
    let third = third.await.unwrap().unwrap();
    // The removed waiter rejoins at the end of the queue.
    wait_for_queue_len(&server, 2).await;
    let early = tokio::time::timeout(Duration::from_secs(1), &mut second).await;
    assert!(early.is_err(), "{removal:?}: granted while the lock was held");
    assert!(third.is_held());
    third.release().await.unwrap();
    let second = second.await.unwrap().unwrap();
    assert!(second.fence() > third.fence(), "{removal:?}");
    second.release().await.unwrap();
}

/// Covers ETC-01.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiter_whose_lease_was_revoked_queues_again() {
    check_removed_waiter_queues_again(Removal::LeaseRevoked).await;
}

/// Covers GEN-32.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiter_whose_key_was_deleted_queues_again() {
    check_removed_waiter_queues_again(Removal::KeyDeleted).await;
}

/// Covers ETC-20.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timed_out_waits_leak_no_keys_or_leases() {
    let server = Etcd::start().unwrap();
    // A request that exceeds `op_timeout` is in doubt, and would retire the shared lease.
    let [holder, waiter] = [(); 2].map(|()| client(&[server.address()], "ttl=60s&op_timeout=9s"));
    let held = must_acquire(&holder, KEY).await;
    let holder_leases = server.leases().unwrap();
    let brief = || Request::new(KEY).timeout(Duration::from_millis(200));
    for _ in 0..10 {
        let waits: Vec<_> = (0..50).map(|_| tokio::spawn(waiter.acquire(brief()))).collect();
        for wait in waits {
            assert!(wait.await.unwrap().unwrap_err().is_not_acquired());
        }
    }
    assert!(server.leases().unwrap().len() <= 2, "500 waits of one client share a lease");
    // Check before closing, because revoking the lease would delete any leaked keys.
    let no_waiter_keys = || server.keys("").unwrap().len() == 1;
    eventually(Strict(PROMPTLY * 5), "the waiters' keys are deleted", no_waiter_keys).await;
    assert!(waiter.close(PROMPTLY * 5).await);
    let no_waiter_leases = || server.leases().unwrap() == holder_leases;
    eventually(Strict(PROMPTLY * 5), "only the holder's lease remains", no_waiter_leases).await;
    held.release().await.unwrap();
}

/// Covers ETC-23.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retried_create_keeps_its_queue_position() {
    let (server, slow) = proxied_server();
    let lock = client(&[slow.address(), server.address()], "ttl=12s&op_timeout=2s");
    let other = client(&[server.address()], "ttl=12s");
    // Open the connection and obtain a lease before responses are blocked.
    must_acquire(&lock, "warm").await.release().await.unwrap();
    slow.hold(Toward::Client);
    let first = tokio::spawn(lock.acquire(long_wait(KEY)));
    wait_for_queue_len(&server, 1).await;
    let second = tokio::spawn(other.acquire(long_wait(KEY)));
    wait_for_queue_len(&server, 2).await;
    let first = first.await.unwrap().unwrap();
    let keys = server.keys(format!("{PREFIX}{KEY}/")).unwrap();
    assert_eq!(keys.len(), 2, "each claim should have one key");
    assert_eq!(first.fence(), u64::try_from(keys[0].created).ok(), "the retry lost its position");
    assert!(!second.is_finished());
    first.release().await.unwrap();
    second.await.unwrap().unwrap().release().await.unwrap();
}

/// Covers ETC-23.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiter_is_notified_however_the_holder_is_removed() {
    let server = Etcd::start().unwrap();
    let waiter = client(&[server.address()], RARE_POLLS);
    for cause in ["released", "deleted", "revoked", "expired", "forced"] {
        let lease =
            server.grant(Duration::from_secs(if cause == "expired" { 3 } else { 60 })).unwrap();
        let key = format!("{PREFIX}{KEY}/{lease:x}");
        let holder = client(&[server.address()], "ttl=30s");
        let held = if cause == "released" { Some(must_acquire(&holder, KEY).await) } else { None };
        if held.is_none() {
            server.put(&key, "", lease).unwrap();
        }
        let waiting = tokio::spawn(waiter.acquire(long_wait(KEY)));
        server.wait_until_watchers(1, TEST_TIMEOUT).unwrap();
        match (cause, held) {
            (_, Some(guard)) => guard.release().await.unwrap(),
            ("deleted", _) => assert!(server.delete(&key).unwrap()),
            ("revoked", _) => server.revoke(lease).unwrap(),
            ("forced", _) => {
                assert!(
                    holder.force_release(&Key::new(KEY).unwrap(), Which::Whoever).await.unwrap()
                );
            }
            _ => {}
        }
        let within = Duration::from_secs(10);
        let woken = tokio::time::timeout(within, waiting).await;
        let guard = woken.unwrap_or_else(|_| panic!("{cause}: the waiter was not notified"));
        guard.unwrap().unwrap().release().await.unwrap();
    }
}

/// Covers ZK-22.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_key_without_a_lease_blocks_the_lock_and_is_kept() {
    let server = Etcd::start().unwrap();
    let lock = client(&[server.address()], "ttl=6s");
    // Keys with similar names are outside the lock's range and do not block it.
    for similar in [KEY.to_owned(), format!("{KEY}-config"), format!("{KEY}0/1")] {
        server.put(format!("{PREFIX}{similar}"), "config", 0).unwrap();
    }
    must_acquire(&lock, KEY).await.release().await.unwrap();
    server.put(format!("{PREFIX}{KEY}/1"), "config", 0).unwrap();
    let start = Instant::now();
    let limit = Duration::from_millis(500);
    let error = lock.acquire(Request::new(KEY).timeout(limit)).await.unwrap_err();
    assert!(error.is_not_acquired(), "{error}");
    assert!(is_on_time(start.elapsed(), limit + PROMPTLY), "{:?}", start.elapsed());
    let key = Key::new(KEY).unwrap();
    let error = lock.inspect(&key).await.unwrap_err();
    assert!(error.to_string().contains(&format!("`{PREFIX}{KEY}/1`")), "{error}");
    assert!(!lock.force_release(&key, Which::Whoever).await.unwrap());
    assert!(server.delete(format!("{PREFIX}{KEY}/1")).unwrap());
    must_acquire(&lock, KEY).await.release().await.unwrap();
}
