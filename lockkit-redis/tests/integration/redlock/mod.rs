//! Redlock with instances that crash, pause, respond late or lose their data.

mod batches;
mod contention;
mod detach;
mod failures;
mod handover;
mod in_doubt;
mod latency;
mod loss_detection;
mod operations;
mod setup;
mod shutdown;
mod split_votes;
mod undecided;
mod watermarks;

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::helpers::multi_server::*;
use conformance_tests::eventually;
use conformance_tests::servers::{Nodes, Proxy, Redis};
use conformance_tests::{is_on_time, passed_in_own_process, stall_time};
use lockkit_core::{BootInstant, DistributedLock, Guard, LockExt, Request};
use lockkit_redis::RedisLock;

/// The time limit for operations that must not wait for an unresponsive instance. It is shorter
/// than the per-instance timeouts in these tests.
const NO_STALL_LIMIT: Duration = Duration::from_millis(200);

/// A TTL long enough that expiry cannot explain a test's result.
const LONG_TTL: Duration = Duration::from_secs(30);

fn redlock(nodes: &Nodes, params: &str) -> RedisLock {
    client_at(&format!("redlock://{}?{params}", nodes.hosts()))
}

/// Servers, each behind a proxy.
struct Proxied {
    nodes: Nodes,
    proxies: Vec<Proxy>,
}

impl Proxied {
    fn start(count: usize) -> Self {
        let nodes = Nodes::start(count).unwrap();
        let proxies = nodes.iter().map(|node| Proxy::start(node.address()).unwrap()).collect();
        Self { nodes, proxies }
    }

    fn client(&self, params: &str) -> RedisLock {
        let hosts: Vec<_> = self.proxies.iter().map(|proxy| proxy.address().to_string()).collect();
        client_at(&format!("redlock://{}?{params}", hosts.join(",")))
    }
}

/// Opens all connections, so that connection setup does not affect later timings.
async fn warm_up(client: &RedisLock) {
    client.ping().await.unwrap();
    client.acquire("warm").await.unwrap().release().await.unwrap();
    // The release returns after a majority, but a ping waits for every instance. Otherwise a
    // straggling request could trigger a proxy rule that is meant for a later one.
    client.ping().await.unwrap();
}

/// Counts the instances that store any value for `key`.
fn count_with_key<'a>(nodes: impl IntoIterator<Item = &'a Redis>, key: &str) -> usize {
    nodes.into_iter().filter(|node| stored_value(node, key).is_some()).count()
}

/// Counts the instances that store the claim of `guard`.
fn votes<'a>(nodes: impl IntoIterator<Item = &'a Redis>, guard: &Guard) -> usize {
    nodes.into_iter().filter(|node| stores_claim(node, guard)).count()
}

/// Stores a foreign lock for `key` with a long TTL.
fn store_foreign_lock(node: &Redis, key: &str) {
    node.command(&["SET", &format!("lockkit:{key}"), "foreign", "PX", "60000"]).unwrap();
}

fn delete_lock(node: &Redis, key: &str) {
    node.command(&["DEL", &format!("lockkit:{key}")]).unwrap();
}

fn count_keys(node: &Redis) -> usize {
    crate::helpers::keys(node).len()
}

/// Waits until no instance stores any key.
async fn wait_until_empty(nodes: &[Redis]) {
    let is_empty = |node| count_keys(node) == 0;
    eventually(TEST_TIMEOUT, "no keys on any server", || nodes.iter().all(is_empty)).await;
}

/// Checks that no two guards report the lock as held at the same time.
#[derive(Clone, Default)]
struct ExclusionChecker(Arc<Mutex<Vec<Arc<Guard>>>>);

impl ExclusionChecker {
    /// Registers a newly acquired guard and asserts that no other guard is held.
    fn enter(&self, guard: &Arc<Guard>) {
        let mut guards = self.0.lock().unwrap();
        // Check the other guards first. A lost guard never recovers, so if `guard` is held
        // afterwards, the two overlapped.
        let others = guards.iter().filter(|other| other.is_held()).count();
        assert!(others == 0 || !guard.is_held(), "{} holders at once", others + 1);
        guards.push(Arc::clone(guard));
    }

    /// Unregisters `guard`. Call this before releasing it.
    fn leave(&self, guard: &Arc<Guard>) {
        self.0.lock().unwrap().retain(|other| !Arc::ptr_eq(other, guard));
    }

    /// Acquires the lock, holds it for `hold` and releases it. Returns whether both steps
    /// succeeded.
    async fn lock_cycle(&self, client: &RedisLock, request: Request, hold: Duration) -> bool {
        let Ok(guard) = client.acquire(request).await else { return false };
        let guard = Arc::new(guard);
        self.enter(&guard);
        tokio::time::sleep(hold).await;
        self.leave(&guard);
        guard.release().await.is_ok()
    }
}
