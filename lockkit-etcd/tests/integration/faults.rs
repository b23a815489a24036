//! Request counts, and behaviour under server, network and operator faults.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::clients::*;
use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::servers::{Data, Disconnect, Etcd, Toward};
use conformance_tests::{is_on_time, stall_time};
use lockkit_core::{BootInstant, DistributedLock, Error, LockExt, LossReason, Request};
use lockkit_etcd::EtcdLock;

/// The time limit for a step that should complete immediately.
const PROMPTLY: Duration = Duration::from_secs(3);

/// How late a timer may fire, in addition to pauses of this process.
const TIMER_SLACK: Duration = Duration::from_millis(500);

/// Polls so rarely that a prompt grant must be the result of a notification.
const RARE_POLLS: &str = "ttl=30s&poll_min=25s&poll_max=25s";

const KEY: &str = "order:lock:1001";

fn long_wait(key: &str) -> Request {
    Request::new(key).timeout(Duration::from_secs(20))
}

fn request_counts(
    before: &BTreeMap<String, u64>,
    after: &BTreeMap<String, u64>,
) -> Vec<(String, u64)> {
    let deltas = after.iter().map(|(method, count)| {
        (method.clone(), count - before.get(method).copied().unwrap_or_default())
    });
    deltas.filter(|(_, count)| *count > 0).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_request_to_acquire_and_one_to_release() {
    let server = Etcd::start().unwrap();
    let lock = client(&[server.address()], "ttl=30s");
    must_acquire(&lock, "warm").await.release().await.unwrap();
    // Waits for the deployment check, which the first acquire has started.
    lock.ping().await.unwrap();
    let before = server.messages_by_method().unwrap();
    for n in 0..10 {
        must_acquire(&lock, format!("a{n}")).await.release().await.unwrap();
    }
    for n in 0..10 {
        let held = must_acquire(&lock, Request::new(format!("b{n}")).shared()).await;
        must_acquire(&lock, Request::new(format!("b{n}")).shared()).await.release().await.unwrap();
        held.release().await.unwrap();
    }
    let request_counts = request_counts(&before, &server.messages_by_method().unwrap());
    let expected = [("DeleteRange".to_owned(), 30), ("Txn".to_owned(), 30)];
    assert_eq!(request_counts, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claims_share_a_lease_and_waiters_a_stream() {
    let server = Etcd::start().unwrap();
    // The long TTL avoids a keep-alive, whose proxy detection would count as a watch.
    let lock = client(&[server.address()], "ttl=600s&poll_min=25s&poll_max=25s");
    lock.ping().await.unwrap();
    let before = server.messages("Watch").unwrap();
    let mut held = Vec::new();
    for n in 0..50 {
        held.push(must_acquire(&lock, format!("a{n}")).await);
    }
    assert_eq!(server.leases().unwrap().len(), 1);
    let first = must_acquire(&lock, KEY).await;
    let acquire_and_release = || {
        let acquire = lock.acquire(long_wait(KEY));
        async move { acquire.await.unwrap().release().await.unwrap() }
    };
    let waiters: Vec<_> = (0..5).map(|_| tokio::spawn(acquire_and_release())).collect();
    server.wait_until_watchers(5, TEST_TIMEOUT).unwrap();
    assert_eq!(server.messages("Watch").unwrap() - before, 5, "expected one watch per waiter");
    let start = Instant::now();
    first.release().await.unwrap();
    for waiter in waiters {
        waiter.await.unwrap();
    }
    assert!(
        is_on_time(start.elapsed(), PROMPTLY),
        "the grant waited for a poll: {:?}",
        start.elapsed()
    );
    drop(held);
    assert!(lock.close(TEST_TIMEOUT).await);
    wait_until_empty(&server).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn releasing_a_permit_wakes_only_the_next_waiter() {
    let server = Etcd::start().unwrap();
    let lock = client(&[server.address()], RARE_POLLS);
    let two = std::num::NonZeroU32::new(2).unwrap();
    let permit = || long_wait(KEY).permit(two);
    let one = must_acquire(&lock, permit()).await;
    let other = must_acquire(&lock, permit()).await;
    let mut waiters = Vec::new();
    for waiting in 1..=4 {
        waiters.push(tokio::spawn(lock.acquire(permit())));
        server.wait_until_watchers(waiting, TEST_TIMEOUT).unwrap();
    }
    let before = server.messages("Txn").unwrap();
    // Release the newer permit first: holders need not release in queue order.
    other.release().await.unwrap();
    let third = waiters.remove(0).await.unwrap().unwrap();
    assert_eq!(server.messages("Txn").unwrap() - before, 1, "only one waiter should read");
    one.release().await.unwrap();
    let fourth = waiters.remove(0).await.unwrap().unwrap();
    assert!(third.fence() < fourth.fence());
    for guard in [third, fourth] {
        guard.release().await.unwrap();
    }
    for waiter in waiters {
        waiter.await.unwrap().unwrap().release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holder_is_notified_when_its_key_is_deleted() {
    let server = Etcd::start().unwrap();
    let lock = client(&[server.address()], "ttl=6s");
    let guard = must_acquire(&lock, KEY).await;
    let other = must_acquire(&lock, "other").await;
    let key = server.keys(format!("{PREFIX}{KEY}/")).unwrap().remove(0).key;
    assert!(server.delete(key).unwrap());
    // The first renewal is due after 2 s, and the second after 4 s.
    let lost = tokio::time::timeout(Duration::from_secs(3), guard.lost()).await.unwrap();
    assert!(matches!(lost.reason, LossReason::Gone), "{lost}");
    assert!(other.is_held());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewal_or_release_names_the_revoked_lease() {
    let server = Etcd::start().unwrap();
    for is_renewal in [false, true] {
        let lock = client(&[server.address()], "ttl=60s&op_timeout=10s");
        let guard = must_acquire(&lock, KEY).await;
        for lease in server.leases().unwrap() {
            server.revoke(lease).unwrap();
        }

        let result = if is_renewal { guard.extend().await } else { guard.release().await };
        assert!(result.unwrap_err().is_lost());
        let lost = guard.loss().unwrap();
        assert!(matches!(lost.reason, LossReason::SessionEnded { .. }), "{lost}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoking_a_lease_affects_only_its_own_claims() {
    let server = Etcd::start().unwrap();
    let lock = client(&[server.address()], "ttl=6s");
    let guard = must_acquire(&lock, KEY).await;
    let [lease] = server.leases().unwrap()[..] else { panic!("expected exactly one lease") };
    let long = must_acquire(&lock, Request::new("long").ttl(Duration::from_secs(60))).await;
    // This waiter for another lock shares the lease that is revoked.
    let blocker = must_acquire(&lock, Request::new("busy").ttl(Duration::from_secs(60))).await;
    let waiter = tokio::spawn(lock.acquire(long_wait("busy")));
    eventually(Strict(TEST_TIMEOUT), "the lease has two keys", || {
        server.lease(lease).unwrap().unwrap().keys.len() == 2
    })
    .await;
    server.revoke(lease).unwrap();
    // The first renewal is due after 2 s, and the second after 4 s.
    let lost = tokio::time::timeout(Duration::from_secs(3), guard.lost()).await.unwrap();
    assert!(matches!(lost.reason, LossReason::SessionEnded { .. } | LossReason::Gone), "{lost}");
    assert!(long.is_held() && blocker.is_held());
    must_acquire(&lock, KEY).await.release().await.unwrap();
    // The waiter rejoins the queue with a new lease.
    let again = || server.keys(format!("{PREFIX}busy/")).unwrap().len() == 2;
    eventually(Strict(TEST_TIMEOUT), "the waiter is queued again", again).await;
    blocker.release().await.unwrap();
    waiter.await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claims_and_waiters_outlive_a_restart_of_the_server() {
    let server = Etcd::start().unwrap();
    // Long enough for a restart on a busy machine.
    let lock = client(&[server.address()], "ttl=15s");
    let guard = must_acquire(&lock, KEY).await;
    let fence = guard.fence();
    let waiter = tokio::spawn(lock.acquire(long_wait(KEY)));
    server.wait_until_watchers(1, TEST_TIMEOUT).unwrap();
    server.process().restart(Data::Kept).unwrap();
    let held = must_acquire(&lock, long_wait("another")).await;
    assert!(guard.is_held() && guard.fence() == fence);
    server.wait_until_watchers(1, TEST_TIMEOUT).unwrap();
    guard.release().await.unwrap();
    let start = Instant::now();
    let next = waiter.await.unwrap().unwrap();
    assert!(is_on_time(start.elapsed(), PROMPTLY), "{:?}", start.elapsed());
    assert!(next.fence() > fence);
    next.release().await.unwrap();
    held.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_survives_compaction_and_a_disconnect() {
    let (server, proxy) = proxied_server();
    let lock = client(&[proxy.address()], RARE_POLLS);
    let holder = client(&[server.address()], "ttl=9s");
    let guard = must_acquire(&holder, KEY).await;
    let waiter = tokio::spawn(lock.acquire(long_wait(KEY)));
    server.wait_until_watchers(1, TEST_TIMEOUT).unwrap();
    proxy.refuse();
    assert!(proxy.disconnect(Disconnect::Reset) > 0);
    server.wait_until_watchers(0, TEST_TIMEOUT).unwrap();
    // Compaction removes the revision from which the watch would resume.
    must_acquire(&holder, "other").await.release().await.unwrap();
    server.compact().unwrap();
    guard.release().await.unwrap();
    server.compact().unwrap();
    let start = Instant::now();
    proxy.accept().unwrap();
    waiter.await.unwrap().unwrap().release().await.unwrap();
    assert!(
        is_on_time(start.elapsed(), PROMPTLY * 2),
        "the grant waited for a poll: {:?}",
        start.elapsed()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_fails_over_from_an_unresponsive_endpoint() {
    let (server, proxy) = proxied_server();
    let lock = client(&[proxy.address(), server.address()], "ttl=6s&op_timeout=2s");
    let guard = must_acquire(&lock, KEY).await;
    let waiter = tokio::spawn(lock.acquire(long_wait(KEY)));
    server.wait_until_watchers(1, TEST_TIMEOUT).unwrap();
    proxy.blackhole(Toward::Both);
    for n in 0..20 {
        must_acquire(&lock, format!("a{n}")).await.release().await.unwrap();
    }
    // Holding for longer than the TTL proves that renewals use the other endpoint.
    let early = tokio::time::timeout(Duration::from_secs(8), guard.lost()).await;
    assert!(early.is_err(), "{early:?}");
    let start = Instant::now();
    guard.release().await.unwrap();
    waiter.await.unwrap().unwrap().release().await.unwrap();
    assert!(is_on_time(start.elapsed(), PROMPTLY), "{:?}", start.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outage_delays_neither_loss_notification_nor_timeouts() {
    let (server, proxy) = proxied_server();
    let lock = client(&[proxy.address()], "ttl=3s");
    let guard = must_acquire(&lock, KEY).await;
    let deadline = guard.deadline().unwrap();
    proxy.blackhole(Toward::Both);
    let start = Instant::now();
    let limit = Duration::from_millis(700);
    let error = lock.acquire(Request::new("b").timeout(limit)).await.unwrap_err();
    let took = start.elapsed();
    assert!(is_on_time(took, limit + TIMER_SLACK), "{took:?}");
    assert_eq!(error.reason(), "unavailable", "{error}");
    let lost = guard.lost();
    let notified = tokio::spawn(async move {
        let lost = lost.await;
        assert!(matches!(lost.reason, LossReason::Expired { .. }), "{lost}");
        let late = BootInstant::now().since(deadline);
        assert!(late < TIMER_SLACK + stall_time(late), "the loss was reported {late:?} late");
    });
    while BootInstant::now() < deadline {
        let stored = server.keys(format!("{PREFIX}{KEY}/")).unwrap().len() == 1;
        assert!(stored || BootInstant::now() >= deadline, "the key was free before the deadline");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    notified.await.unwrap();
    proxy.pass(Toward::Both);
    proxy.disconnect(Disconnect::Reset);
    must_acquire(&lock, long_wait(KEY)).await.release().await.unwrap();
    assert!(lock.close(PROMPTLY * 5).await);
    wait_until_empty(&server).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_is_dropped_or_closed_leaves_no_lease() {
    let server = Etcd::start().unwrap();
    let lock = client(&[server.address()], "ttl=60s");
    must_acquire(&lock, KEY).await.release().await.unwrap();
    assert_eq!(server.leases().unwrap().len(), 1);
    drop(lock);
    wait_until_empty(&server).await;
    let lock = client(&[server.address()], "ttl=60s");
    let guard = must_acquire(&lock, KEY).await;
    assert!(lock.close(TEST_TIMEOUT).await);
    assert!(guard.is_held());
    assert_eq!(server.leases().unwrap().len(), 1, "a live guard must keep its lease");
    assert!(matches!(lock.acquire("b").await, Err(Error::Configuration(_))));
    guard.release().await.unwrap();
    wait_until_empty(&server).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_work_on_an_application_supplied_client() {
    let server = Etcd::start().unwrap();
    let own = etcd_client::Client::connect([server.address().to_string()], None).await.unwrap();
    let mut options = lockkit_etcd::EtcdOptions::default();
    options.prefix = PREFIX.to_owned();
    let new = || {
        let settings = lockkit_core::Settings::default();
        let options = options.clone();
        EtcdLock::from_client(own.clone(), settings, options).unwrap()
    };
    let lock = new();
    let twin = new();
    lock.ping().await.unwrap();
    conformance_tests::assert_not_reentrant([&lock, &twin], KEY).await;
    assert!(twin.close(TEST_TIMEOUT).await);
    drop(twin);
    let guard = must_acquire(&lock, KEY).await;
    let other = client(&[server.address()], "");
    assert!(other.try_acquire(KEY).await.unwrap().is_none());
    guard.release().await.unwrap();
    assert!(lock.close(TEST_TIMEOUT).await && other.close(TEST_TIMEOUT).await);
    wait_until_empty(&server).await;
}
