//! Many clients that contend for one lock.

use super::*;

/// Lets `clients` contend for `time`. Returns the number of lock cycles and the longest wait.
async fn contend(clients: &[RedisLock], time: Duration, ttl: Duration) -> (usize, Duration) {
    let checker = ExclusionChecker::default();
    let end = Instant::now() + time;
    let tasks: Vec<_> = clients
        .iter()
        .map(|client| {
            let (client, checker) = (client.clone(), checker.clone());
            tokio::spawn(async move {
                let (mut cycles, mut longest) = (0, Duration::ZERO);
                while Instant::now() < end {
                    let request = Request::new("k").ttl(ttl).timeout(TEST_TIMEOUT);
                    let (guard, took) = timed(client.acquire(request)).await;
                    let guard = Arc::new(guard.expect("every client should acquire"));
                    longest = longest.max(took);
                    checker.enter(&guard);
                    tokio::time::sleep(Duration::from_millis(2)).await;
                    checker.leave(&guard);
                    guard.release().await.unwrap();
                    cycles += 1;
                }
                (cycles, longest)
            })
        })
        .collect();
    let (mut cycles, mut longest) = (0, Duration::ZERO);
    for task in tasks {
        let (client_cycles, wait) = task.await.unwrap();
        println!("one client: {client_cycles} cycles, longest wait {wait:?}");
        cycles += client_cycles;
        longest = longest.max(wait);
    }
    (cycles, longest)
}

async fn check_eight_clients(count: usize) {
    let nodes = Nodes::start(count).unwrap();
    let clients: Vec<_> = (0..8).map(|_| redlock(&nodes, "")).collect();
    for client in &clients {
        warm_up(client).await;
    }
    let (cycles, longest) = contend(&clients, Duration::from_secs(4), TTL).await;
    println!("{count} instances: {cycles} cycles, longest wait {longest:?}");
    assert!(cycles > 40, "only {cycles} lock cycles");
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
    let nodes = Nodes::start(5).unwrap();
    let clients: Vec<_> = (0..4).map(|_| redlock(&nodes, "")).collect();
    for client in &clients {
        warm_up(client).await;
    }
    nodes[0].process().stop().unwrap();
    nodes[1].process().stop().unwrap();
    let (cycles, longest) = contend(&clients, Duration::from_secs(6), TTL).await;
    println!("two paused instances: {cycles} cycles, longest wait {longest:?}");
    assert!(cycles > 8, "only {cycles} lock cycles");
    nodes[0].process().resume().unwrap();
    nodes[1].process().resume().unwrap();
    wait_until_empty(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn four_clients_make_progress_with_two_killed_instances() {
    let nodes = Nodes::start(5).unwrap();
    let clients: Vec<_> = (0..4).map(|_| redlock(&nodes, "")).collect();
    for client in &clients {
        warm_up(client).await;
    }
    nodes[0].process().kill().unwrap();
    nodes[1].process().kill().unwrap();
    let (cycles, longest) = contend(&clients, Duration::from_secs(6), TTL).await;
    println!("two killed instances: {cycles} cycles, longest wait {longest:?}");
    assert!(cycles > 8, "only {cycles} lock cycles");
    wait_until_empty(&nodes[2..]).await;
}
