//! A closed or dropped Redlock client leaves no tasks on the background runtime. The test runs in
//! its own process because that runtime is process-wide.

use std::time::Duration;

use conformance_tests::eventually;
use conformance_tests::servers::{Action, Nodes, Proxy, Redis, Rule, Toward};
use lockkit_core::testing::background_tasks;
use lockkit_core::url::ConnectUrl;
use lockkit_core::{LockExt, Request};
use lockkit_redis::RedisLock;

/// A TTL that outlasts the test.
const TTL: Duration = Duration::from_secs(60);

fn client(proxies: &[Proxy]) -> RedisLock {
    let hosts: Vec<_> = proxies.iter().map(|proxy| proxy.address().to_string()).collect();
    let url = ConnectUrl::parse(&format!("redlock://{}", hosts.join(","))).unwrap();
    RedisLock::from_url(&url).unwrap()
}

/// Causes each fault that requires later cleanup: an in-doubt vote, an unconfirmed release, and a
/// waiter that times out.
async fn leave_pending_cleanup(nodes: &Nodes, proxies: &[Proxy], client: &RedisLock) {
    let request = || Request::new("k").ttl(TTL).op_timeout(Duration::from_millis(400));
    client.acquire(request()).await.unwrap().release().await.unwrap();
    // Delay one request, so that the client has to clean it up after the release.
    let late = Action::Delay(Duration::from_millis(800));
    proxies[2].rule(Rule::requests("EVALSHA").act(late).times(1));
    let guard = client.acquire(request()).await.unwrap();
    let waited = client.acquire(request().timeout(Duration::from_millis(200))).await;
    waited.unwrap_err();
    // Let the delayed request time out.
    tokio::time::sleep(Duration::from_millis(400)).await;
    guard.release().await.unwrap();
    nodes[1].process().stop().unwrap();
    client.acquire(request()).await.unwrap().release().await.unwrap();
    proxies[0].delay(Toward::Client, Duration::from_millis(100));
    drop(client.acquire(request()).await.unwrap());
    proxies[0].delay(Toward::Client, Duration::ZERO);
    client.try_acquire(request()).await.unwrap();
}

/// Makes one instance miss the request that shortens a claim to `min_hold`. The client then has a
/// release scheduled for the end of `min_hold`.
async fn leave_pending_min_hold(nodes: &Nodes, _: &[Proxy], client: &RedisLock) {
    let request = Request::new("kept").ttl(TTL).min_hold(TTL / 2).op_timeout(SHUTDOWN_TIMEOUT / 10);
    let guard = client.acquire(request).await.unwrap();
    let has_key =
        |node: &Redis| node.command(&["EXISTS", "lockkit:kept"]).unwrap().number() == Some(1);
    eventually(SHUTDOWN_TIMEOUT, "all votes", || nodes.iter().all(has_key)).await;
    nodes[1].process().stop().unwrap();
    guard.release().await.unwrap();
    // Let the request to the paused instance time out.
    tokio::time::sleep(SHUTDOWN_TIMEOUT / 5).await;
}

/// Long enough for in-flight requests to finish and idle subscriptions to close.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// A handshake with a paused instance may have just started. It waits a sixth of the client's TTL.
const TASKS_TIMEOUT: Duration = SHUTDOWN_TIMEOUT.saturating_add(Duration::from_secs(5));

async fn check_shutdown(close: bool, scenario: impl AsyncFn(&Nodes, &[Proxy], &RedisLock)) {
    let nodes = Nodes::start(3).unwrap();
    let proxies: Vec<_> = nodes.iter().map(|node| Proxy::start(node.address()).unwrap()).collect();
    let client = client(&proxies);
    scenario(&nodes, &proxies, &client).await;
    if close {
        assert!(client.close(SHUTDOWN_TIMEOUT).await);
        eventually(TASKS_TIMEOUT, "no tasks after closing the client", || background_tasks() == 0)
            .await;
    }
    drop(client);
    eventually(TASKS_TIMEOUT, "no tasks after dropping the client", || background_tasks() == 0)
        .await;
    for proxy in &proxies {
        proxy.wait_until_open(0, SHUTDOWN_TIMEOUT).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_or_dropped_client_leaves_no_tasks_or_connections() {
    if conformance_tests::passed_in_own_process() {
        return;
    }
    for close in [true, false] {
        check_shutdown(close, leave_pending_cleanup).await;
        check_shutdown(close, leave_pending_min_hold).await;
    }
}
