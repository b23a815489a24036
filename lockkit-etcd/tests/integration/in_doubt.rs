//! Requests that time out and take effect later.

use std::time::{Duration, Instant};

use crate::clients::*;
use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::servers::{Etcd, Framing, Proxy, Toward};
use lockkit_core::testing::batch_every_request;
use lockkit_core::{DistributedLock, Guard, LockExt, Request};

/// The time limit for a step that should complete immediately.
const PROMPTLY: Duration = Duration::from_secs(2);

/// How long the proxy delays requests.
const DELAY: Duration = Duration::from_secs(4);

/// How a client sends its acquires and releases.
enum Path {
    Individual,
    Batched,
}

/// Defines a module for each function, with one test per [`Path`].
macro_rules! on_both_paths {
    ($($name:ident),*) => {$(
        mod $name {
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn individual() {
                super::$name(super::Path::Individual).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn batched() {
                super::$name(super::Path::Batched).await;
            }
        }
    )*};
}

on_both_paths!(
    retired_lease_is_revoked_after_its_claims_move,
    retired_lease_without_claims_is_revoked_immediately,
    delayed_release_does_not_delete_the_next_claim
);

/// One server with two endpoints: a proxy that can delay requests, and its direct address.
struct Fixture {
    server: Etcd,
    slow: Proxy,
}

impl Fixture {
    fn start() -> Self {
        Self::with_server(Etcd::start().unwrap())
    }

    fn with_server(server: Etcd) -> Self {
        let slow = Proxy::start_framed(server.address(), Framing::Raw).unwrap();
        Self { server, slow }
    }

    fn client(&self, path: Path) -> lockkit_etcd::EtcdLock {
        let lock = client(&[self.slow.address(), self.server.address()], "ttl=6s&op_timeout=2s");
        if let Path::Batched = path {
            batch_every_request(lock.core());
        }
        lock
    }

    /// Delays all further requests through the proxy.
    fn slow_down(&self) -> DelayedRequest<'_> {
        self.slow.delay(Toward::Server, DELAY);
        DelayedRequest { fixture: self, since: Instant::now(), responses: 0 }
    }

    /// Acquires a lock with a hedged request, whose first copy is still held up in the proxy.
    async fn acquire_hedged(&self, lock: &lockkit_etcd::EtcdLock) -> (Guard, DelayedRequest<'_>) {
        let mut delayed = self.slow_down();
        let guard = must_acquire(lock, "late").await;
        delayed.assert_in_doubt();
        (guard, delayed)
    }

    fn lease_of_oldest_key(&self) -> i64 {
        self.server.keys(PREFIX).unwrap()[0].lease
    }

    fn claims(&self) -> usize {
        self.server.keys(PREFIX).unwrap().len()
    }
}

/// A request that is held up in the proxy.
struct DelayedRequest<'a> {
    fixture: &'a Fixture,
    since: Instant,
    responses: u64,
}

impl DelayedRequest<'_> {
    /// Asserts that the client hedged the request and that it has not reached the server yet.
    fn assert_in_doubt(&mut self) {
        let took = self.since.elapsed();
        assert!(took >= Duration::from_millis(500), "the request bypassed the proxy");
        assert!(took < DELAY, "the delayed request has already arrived");
        // All earlier requests have received their responses by now.
        self.responses = self.fixture.slow.frames(Toward::Client);
    }

    /// Waits until the server responds to the delayed request.
    async fn wait_for_response(self) {
        let responded = || self.fixture.slow.frames(Toward::Client) > self.responses;
        eventually(Strict(DELAY * 2), "a response to the delayed request", responded).await;
        assert!(self.since.elapsed() >= DELAY, "the response belongs to another request");
    }
}

/// A create that arrives after its clean-up must fail, or renewals of other claims on its lease
/// would keep the orphaned key alive. Those claims move and keep their queue positions.
async fn retired_lease_is_revoked_after_its_claims_move(path: Path) {
    let fixture = Fixture::start();
    let lock = fixture.client(path);
    lock.ping().await.unwrap();
    let other = must_acquire(&lock, "other").await;
    let fence = other.fence();
    let old = fixture.lease_of_oldest_key();
    // A waiter's key is on the same lease.
    let waiter = tokio::spawn(lock.acquire(Request::new("other").timeout(PROMPTLY * 20)));
    eventually(Strict(TEST_TIMEOUT), "the waiter is queued", || fixture.claims() == 2).await;
    let (guard, delayed) = fixture.acquire_hedged(&lock).await;
    guard.release().await.unwrap();
    let moved = || fixture.lease_of_oldest_key() != old;
    eventually(Strict(Duration::from_secs(3)), "the other claim is on another lease", moved).await;
    let gone = || !fixture.server.leases().unwrap().contains(&old);
    eventually(Strict(PROMPTLY), "the retired lease is revoked", gone).await;
    delayed.wait_for_response().await;
    assert!(other.is_held() && other.fence() == fence, "{:?}", other.loss());
    assert_eq!(fixture.claims(), 2, "only the holder and the waiter should have keys");
    other.release().await.unwrap();
    waiter.await.unwrap().unwrap().release().await.unwrap();
    assert!(lock.close(PROMPTLY).await);
    wait_until_empty(&fixture.server).await;
}

/// Claims cannot move in that state, because a move is a write.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retired_lease_is_kept_while_etcd_is_out_of_space() {
    const TTL: Duration = Duration::from_secs(4);
    let fixture =
        Fixture::with_server(Etcd::builder().arg("--quota-backend-bytes=4194304").start().unwrap());
    let both = [fixture.slow.address(), fixture.server.address()];
    let lock = client(&both, "ttl=4s&op_timeout=2s");
    let guard = must_acquire(&lock, "held").await;
    let value = vec![b'x'; 512 * 1024];
    let refused = (0..64).find(|n| fixture.server.put(format!("fill{n}"), &value, 0).is_err());
    refused.expect("the writes should exceed the quota");
    fixture.slow.delay(Toward::Server, DELAY);
    let error = lock.try_acquire("late").await.unwrap_err();
    assert!(error.to_string().contains("out of space"), "{error}");
    let lost = tokio::time::timeout(TTL * 2 + PROMPTLY, guard.lost()).await;
    assert!(lost.is_err(), "{lost:?}");
    guard.release().await.unwrap();
    assert_eq!(fixture.claims(), 0);
    assert!(lock.close(PROMPTLY).await);
}

async fn retired_lease_without_claims_is_revoked_immediately(path: Path) {
    let fixture = Fixture::start();
    let lock = fixture.client(path);
    must_acquire(&lock, "first").await.release().await.unwrap();
    let [old] = fixture.server.leases().unwrap()[..] else { panic!("expected exactly one lease") };
    let (guard, delayed) = fixture.acquire_hedged(&lock).await;
    let gone = || !fixture.server.leases().unwrap().contains(&old);
    eventually(Strict(PROMPTLY), "the retired lease is revoked", gone).await;
    assert!(guard.is_held());
    guard.release().await.unwrap();
    delayed.wait_for_response().await;
    assert_eq!(fixture.claims(), 0);
    must_acquire(&lock, "late").await.release().await.unwrap();
    assert!(lock.close(PROMPTLY).await);
    wait_until_empty(&fixture.server).await;
}

/// Key names are normally reused, but not while a delete is in doubt.
async fn delayed_release_does_not_delete_the_next_claim(path: Path) {
    let fixture = Fixture::start();
    let lock = fixture.client(path);
    let first = must_acquire(&lock, "a").await;
    let name = fixture.server.keys(PREFIX).unwrap().remove(0).key;
    first.release().await.unwrap();
    let second = must_acquire(&lock, "a").await;
    assert_eq!(fixture.server.keys(PREFIX).unwrap()[0].key, name, "the key name should be reused");
    let mut delayed = fixture.slow_down();
    second.release().await.unwrap();
    delayed.assert_in_doubt();
    let third = must_acquire(&lock, "a").await;
    delayed.wait_for_response().await;
    assert_eq!(fixture.claims(), 1, "the delayed delete removed the next claim");
    third.release().await.unwrap();
    assert!(lock.close(PROMPTLY).await);
    wait_until_empty(&fixture.server).await;
}

/// Every endpoint responds just after the default hedge delay, which would leave every request in
/// doubt if the delay did not adapt.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_work_when_every_endpoint_is_slow() {
    let server = Etcd::start().unwrap();
    let proxies = [0; 3].map(|_| Proxy::start_framed(server.address(), Framing::Raw).unwrap());
    let ttl = Duration::from_secs(12);
    let lock = client(&proxies.each_ref().map(Proxy::address), "ttl=12s");
    lock.ping().await.unwrap();
    for proxy in &proxies {
        proxy.delay(Toward::Server, Duration::from_millis(700));
    }
    let held = lock.try_acquire("held").await.unwrap().expect("the lock should be free");
    for name in ["a", "b"] {
        let guard = lock.try_acquire(name).await.unwrap().expect("the lock should be free");
        assert!(lock.try_acquire("held").await.unwrap().is_none());
        guard.release().await.unwrap();
    }
    let lost = tokio::time::timeout(ttl, held.lost()).await;
    assert!(lost.is_err(), "{lost:?}");
    held.release().await.unwrap();
    assert!(lock.close(PROMPTLY * 5).await);
    wait_until_empty(&server).await;
}
