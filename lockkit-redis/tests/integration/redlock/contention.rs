//! Many clients that contend for one lock.

use std::sync::atomic::{AtomicU32, Ordering};

use super::*;

/// Lets `clients` contend for `time`, in which they should complete `min_cycles` lock cycles. On a slow
/// machine, they continue until they have.
async fn contend(clients: &[RedisLock], time: Duration, min_cycles: u32) {
    let checker = ExclusionChecker::default();
    let cycles = Arc::new(AtomicU32::new(0));
    let start = Instant::now();
    let tasks: Vec<_> = clients
        .iter()
        .map(|client| {
            let client = client.clone();
            let checker = checker.clone();
            let cycles = Arc::clone(&cycles);
            tokio::spawn(async move {
                while start.elapsed() < time || cycles.load(Ordering::Relaxed) <= min_cycles {
                    let request = Request::new("k").ttl(TTL).timeout(TEST_TIMEOUT);
                    let guard = client.acquire(request).await;
                    let guard = Arc::new(guard.expect("every client should acquire"));
                    checker.enter(&guard);
                    tokio::time::sleep(Duration::from_millis(2)).await;
                    checker.leave(&guard);
                    guard.release().await.unwrap();
                    cycles.fetch_add(1, Ordering::Relaxed);
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    let took = start.elapsed();
    let cycles = cycles.load(Ordering::Relaxed);
    assert!(is_on_time(took / cycles, time / min_cycles), "only {cycles} lock cycles in {took:?}");
}

async fn check_eight_clients(count: usize) {
    if passed_in_own_process() {
        return;
    }
    let nodes = Nodes::start(count).unwrap();
    let clients: Vec<_> = (0..8).map(|_| redlock(&nodes, "")).collect();
    for client in &clients {
        warm_up(client).await;
    }
    contend(&clients, Duration::from_secs(4), 40).await;
    wait_until_empty(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn eight_clients_make_progress_on_three_instances() {
    check_eight_clients(3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn eight_clients_make_progress_on_five_instances() {
    check_eight_clients(5).await;
}

/// A quorum needs all three remaining instances.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn four_clients_make_progress_with_two_paused_instances() {
    if passed_in_own_process() {
        return;
    }
    let nodes = Nodes::start(5).unwrap();
    let clients: Vec<_> = (0..4).map(|_| redlock(&nodes, "")).collect();
    for client in &clients {
        warm_up(client).await;
    }
    nodes[0].process().stop().unwrap();
    nodes[1].process().stop().unwrap();
    contend(&clients, Duration::from_secs(6), 8).await;
    nodes[0].process().resume().unwrap();
    nodes[1].process().resume().unwrap();
    wait_until_empty(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn four_clients_make_progress_with_two_killed_instances() {
    if passed_in_own_process() {
        return;
    }
    let nodes = Nodes::start(5).unwrap();
    let clients: Vec<_> = (0..4).map(|_| redlock(&nodes, "")).collect();
    for client in &clients {
        warm_up(client).await;
    }
    nodes[0].process().kill().unwrap();
    nodes[1].process().kill().unwrap();
    contend(&clients, Duration::from_secs(6), 8).await;
    wait_until_empty(&nodes[2..]).await;
}
