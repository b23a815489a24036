//! Keep-alive and watch streams: disconnects, restarts, expired auth tokens and load.

use std::time::{Duration, Instant};

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::is_on_time;
use conformance_tests::servers::{Data, Disconnect, Etcd, Toward};
use lockkit_core::{BootInstant, DistributedLock, EventKind, Guard, LockExt, Request, Result};
use lockkit_etcd::EtcdLock;
use tokio::task::JoinHandle;

use super::{KEY, PROMPTLY, RARE_POLLS, long_wait, wait_for_queue_len};
use crate::clients::*;

/// Blocks `KEY` with a foreign key and waits until a waiter is watching it. Returns the waiter, and
/// the lease whose revocation frees the lock.
fn wait_behind_foreign_key(server: &Etcd, lock: &EtcdLock) -> (JoinHandle<Result<Guard>>, i64) {
    let lease = server.grant(Duration::from_secs(60)).unwrap();
    server.put(format!("{PREFIX}{KEY}/foreign"), "", lease).unwrap();
    let waiter = tokio::spawn(lock.acquire(long_wait(KEY)));
    server.wait_until_watchers(1, TEST_TIMEOUT).unwrap();
    (waiter, lease)
}

/// Covers ETC-04.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitioned_holder_is_notified_before_the_next_grant() {
    let (server, proxy) = proxied_server();
    let partitioned = client(&[proxy.address()], "ttl=3s");
    let other = client(&[server.address()], "");
    let held = std::sync::Arc::new(must_acquire(&partitioned, KEY).await);
    let notified_at = tokio::spawn({
        let held = std::sync::Arc::clone(&held);
        async move {
            held.lost().await;
            BootInstant::now()
        }
    });
    proxy.blackhole(Toward::Both);
    let next = must_acquire(&other, long_wait(KEY)).await;
    let granted_at = BootInstant::now();
    assert!(!held.is_held(), "two clients hold the lock");
    let notified_at = notified_at.await.unwrap();
    // The lease can expire only 32 ms after the deadline, so a pause can wake both tasks together.
    let late = notified_at.since(granted_at);
    let paused = conformance_tests::stall_time(Duration::from_secs(1));
    assert!(late <= paused, "the loss was reported {late:?} too late");
    assert!(next.fence() > held.fence(), "the fencing token did not increase");
    next.release().await.unwrap();
}

/// Covers ETC-07.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keep_alive_stream_is_reopened_after_every_disconnect() {
    let (_server, proxy) = proxied_server();
    let lock = client(&[proxy.address()], "ttl=3s&op_timeout=2s");
    let guard = must_acquire(&lock, KEY).await;
    for round in 0..4 {
        let deadline = guard.deadline().unwrap();
        let renewed = || guard.deadline().is_some_and(|now| now > deadline);
        eventually(Strict(Duration::from_secs(3)), "the claim is renewed", renewed).await;
        assert!(proxy.disconnect(Disconnect::Reset) > 0);
        must_acquire(&lock, long_wait(&format!("after{round}"))).await.release().await.unwrap();
    }
    assert!(guard.is_held(), "{:?}", guard.loss());
    guard.release().await.unwrap();
}

/// Covers ETC-10, including a lease that has never had a keep-alive.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoked_lease_is_replaced() {
    let server = Etcd::start().unwrap();
    // A slow lease request would be hedged, and each copy creates a lease.
    let lock = client(&[server.address()], "ttl=6s&op_timeout=9s");
    for _ in 0..3 {
        must_acquire(&lock, "warm").await.release().await.unwrap();
        let [lease] = server.leases().unwrap()[..] else { panic!("expected exactly one lease") };
        server.revoke(lease).unwrap();
        let guard = must_acquire(&lock, KEY).await;
        let now = server.keys(format!("{PREFIX}{KEY}/")).unwrap().remove(0).lease;
        assert_ne!(now, lease);
        assert_eq!(server.leases().unwrap(), [now]);
        guard.release().await.unwrap();
    }
    // A keep-alive for a revoked lease must not count as a renewal.
    let guard = must_acquire(&lock, KEY).await;
    server.revoke(server.leases().unwrap()[0]).unwrap();
    tokio::time::timeout(Duration::from_secs(4), guard.lost()).await.unwrap();
}

/// Covers ETC-13.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiter_detects_a_release_missed_while_disconnected() {
    let (server, proxy) = proxied_server();
    let lock = client(&[proxy.address()], RARE_POLLS);
    let (waiter, lease) = wait_behind_foreign_key(&server, &lock);
    proxy.refuse();
    server.process().restart(Data::Kept).unwrap();
    server.revoke(lease).unwrap();
    proxy.accept().unwrap();
    let start = Instant::now();
    waiter.await.unwrap().unwrap().release().await.unwrap();
    assert!(
        is_on_time(start.elapsed(), PROMPTLY * 5),
        "the grant waited for a poll: {:?}",
        start.elapsed()
    );
}

/// The notification is consumed by a read that fails, and no other one follows.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_that_fails_after_a_notification_is_retried_before_the_next_poll() {
    let (server, proxy) = proxied_server();
    let lock = client(&[proxy.address()], RARE_POLLS);
    let (waiter, lease) = wait_behind_foreign_key(&server, &lock);
    let mut events = lock.core().events();
    proxy.blackhole(Toward::Server);
    server.revoke(lease).unwrap();
    let failed = || events.try_recv().is_some_and(|e| matches!(e.kind, EventKind::Unavailable));
    eventually(Strict(PROMPTLY * 5), "the read fails", failed).await;
    proxy.pass(Toward::Server);
    proxy.disconnect(Disconnect::Reset);
    let start = Instant::now();
    waiter.await.unwrap().unwrap().release().await.unwrap();
    assert!(start.elapsed() < PROMPTLY * 5, "the retry waited for a poll: {:?}", start.elapsed());
}

/// Covers ETC-14.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_keep_their_order_across_a_restart() {
    let server = Etcd::start().unwrap();
    let lock = client(&[server.address()], RARE_POLLS);
    let held = must_acquire(&lock, KEY).await;
    let mut waiters = Vec::new();
    for ahead in 1..=10 {
        waiters.push(tokio::spawn(lock.acquire(long_wait(KEY))));
        wait_for_queue_len(&server, ahead + 1).await;
    }
    server.wait_until_watchers(10, TEST_TIMEOUT).unwrap();
    server.process().restart(Data::Kept).unwrap();
    let start = Instant::now();
    let mut last = held.fence();
    held.release().await.unwrap();
    for waiter in waiters {
        let guard = waiter.await.unwrap().unwrap();
        assert!(guard.fence() > last, "the lock was granted out of order");
        last = guard.fence();
        guard.release().await.unwrap();
    }
    assert!(
        is_on_time(start.elapsed(), PROMPTLY * 5),
        "the grant waited for a poll: {:?}",
        start.elapsed()
    );
}

/// Covers ETC-19. The deadlines must pass two TTLs, which requires renewing every claim. The
/// caller's runtime and the background runtime have one connection each.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn thousands_of_claims_share_leases_and_one_connection() {
    const CLAIMS: usize = 2_000;
    // The burst would delay the other tests' requests on the shared background runtime.
    if conformance_tests::passed_in_own_process() {
        return;
    }
    let ttl = Duration::from_secs(20);
    let (server, proxy) = proxied_server();
    // Thousands of concurrent requests can exceed the default timeout.
    let lock = client(&[proxy.address()], "op_timeout=9s");
    let claim = |n| lock.acquire(Request::new(format!("a{n}")).ttl(ttl).timeout(ttl));
    let claims: Vec<_> = (0..CLAIMS).map(|n| tokio::spawn(claim(n))).collect();
    let mut guards = Vec::new();
    for claim in claims {
        guards.push(claim.await.unwrap().unwrap());
    }
    // Retiring a lease rewrites all its claims, so their number is limited.
    assert_eq!(server.leases().unwrap().len(), 2, "one lease per 1,000 claims");
    assert_eq!(proxy.total(), 1, "connections");
    let end = BootInstant::now() + ttl * 2;
    let renewed = || guards.iter().all(|guard| guard.deadline().is_some_and(|at| at > end));
    eventually(Strict(ttl * 3), "all claims are renewed beyond two TTLs", renewed).await;
    let lost = guards.iter().filter(|guard| !guard.is_held()).count();
    assert_eq!((lost, proxy.total()), (0, 1), "(lost claims, connections)");
    assert!(lock.close(ttl).await);
}

/// The auth token expires between uses, so requests, renewals and watches must each refresh it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_auth_token_is_refreshed() {
    let ttl = Duration::from_secs(9);
    let server = Etcd::builder().user("app", "secret", PREFIX);
    let server = server.token_ttl(Duration::from_secs(1)).start().unwrap();
    let params = "username=app&password=secret&ttl=9s&poll_min=25s&poll_max=25s";
    let lock = client(&[server.address()], params);
    let held = must_acquire(&lock, KEY).await;
    // Each renewal advances the deadline by about a third of the TTL.
    let end = held.deadline().unwrap() + ttl / 2;
    let renewed = || held.deadline().is_some_and(|at| at >= end);
    eventually(Strict(ttl * 2), "the claim is renewed twice", renewed).await;
    let waiting = tokio::spawn(lock.acquire(long_wait(KEY)));
    wait_for_queue_len(&server, 2).await;
    server.wait_until_watchers(1, TEST_TIMEOUT).unwrap();
    let start = Instant::now();
    held.release().await.unwrap();
    waiting.await.unwrap().unwrap().release().await.unwrap();
    assert!(
        is_on_time(start.elapsed(), PROMPTLY * 3),
        "the grant waited for a poll: {:?}",
        start.elapsed()
    );
}
