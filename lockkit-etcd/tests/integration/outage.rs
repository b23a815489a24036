//! CPU use during an outage. The test runs in its own process to measure its CPU time.

use std::time::{Duration, Instant};

use crate::clients::*;
use conformance_tests::measure::Usage;
use conformance_tests::servers::Etcd;
use lockkit_core::{LockExt, Request};

const KEY: &str = "order:lock:1001";

/// Covers ETC-16.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_uses_little_cpu_while_the_server_is_down() {
    if conformance_tests::passed_in_own_process() {
        return;
    }
    let server = Etcd::start().unwrap();
    let lock = client(&[server.address()], "ttl=60s");
    let mut held = Vec::new();
    for n in 0..5 {
        held.push(must_acquire(&lock, format!("a{n}")).await);
    }
    let blocker = must_acquire(&lock, KEY).await;
    let long_wait = || Request::new(KEY).timeout(Duration::from_secs(120));
    let waiters: Vec<_> = (0..5).map(|_| tokio::spawn(lock.acquire(long_wait()))).collect();
    server.wait_until_watchers(5, Duration::from_secs(20)).unwrap();
    server.process().kill().unwrap();
    let before = Usage::now().unwrap();
    let start = Instant::now();
    // Long enough for every holder to attempt a renewal.
    tokio::time::sleep(Duration::from_secs(25)).await;
    let used = Usage::now().unwrap().processor - before.processor;
    let share = used.as_secs_f64() / start.elapsed().as_secs_f64();
    // Retrying without backoff would use a whole core.
    assert!(share < 0.2, "the client used {:.1} % of a core", share * 100.0);
    assert!(waiters.iter().all(|waiter| !waiter.is_finished()));
    assert!(held.iter().all(lockkit_core::Guard::is_held));
    waiters.iter().for_each(tokio::task::JoinHandle::abort);
    drop((blocker, held));
}
