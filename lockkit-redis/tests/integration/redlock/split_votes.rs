//! Split votes and their rollback.

use std::pin::pin;

use conformance_tests::eventually;
use conformance_tests::servers::{Rule, Toward};
use lockkit_core::Token;

use super::*;
use crate::helpers::digest;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn simultaneous_clients_acquire_one_at_a_time() {
    const CLIENTS: usize = 12;
    const ROUNDS: usize = 4;
    let nodes = Nodes::start(3).unwrap();
    let clients: Vec<_> = (0..CLIENTS).map(|_| redlock(&nodes, "")).collect();
    for client in &clients {
        warm_up(client).await;
    }
    let checker = ExclusionChecker::default();
    let barrier = Arc::new(tokio::sync::Barrier::new(CLIENTS));
    let tasks: Vec<_> = clients
        .iter()
        .map(|client| {
            let client = client.clone();
            let checker = checker.clone();
            let barrier = Arc::clone(&barrier);
            tokio::spawn(async move {
                for _ in 0..ROUNDS {
                    barrier.wait().await;
                    let request = Request::new("k").timeout(TEST_TIMEOUT);
                    assert!(checker.lock_cycle(&client, request, Duration::from_millis(1)).await);
                }
            })
        })
        .collect();
    let (_, took) = timed(async {
        for task in tasks {
            task.await.unwrap();
        }
    })
    .await;
    println!("{took:?} for {} handovers", CLIENTS * ROUNDS);
    assert!(took < TEST_TIMEOUT, "{took:?}");
    wait_until_empty(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quorum_every_vote_is_rolled_back() {
    let nodes = Nodes::start(5).unwrap();
    let client = redlock(&nodes, "");
    warm_up(&client).await;
    for node in &nodes[..3] {
        store_foreign_lock(node, "k");
    }
    for round in 0..20 {
        assert!(client.try_acquire(Request::new("k").ttl(LONG_TTL)).await.unwrap().is_none());
        eventually(PROMPTLY, "the votes are rolled back", || count_with_key(&nodes[3..], "k") == 0)
            .await;
        assert_eq!(
            count_with_key(&nodes[..3], "k"),
            3,
            "round {round}: a foreign lock was deleted"
        );
    }
    let request = Request::new("k").ttl(LONG_TTL).timeout(PROMPTLY);
    client.acquire(request).await.unwrap_err();
    eventually(PROMPTLY, "the votes are rolled back", || count_with_key(&nodes[3..], "k") == 0)
        .await;
    delete_lock(&nodes[0], "k");
    let guard = client.acquire("k").await.unwrap();
    eventually(PROMPTLY, "three votes", || votes(nodes.iter(), &guard) == 3).await;
    guard.release().await.unwrap();
    eventually(PROMPTLY, "the votes are rolled back", || count_with_key(nodes.iter(), "k") == 2)
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_split_vote_is_retried_on_a_slow_network() {
    let proxied = Proxied::start(3);
    let nodes = &proxied.nodes;
    let client = proxied.client("op_timeout=10s");
    warm_up(&client).await;
    for proxy in &proxied.proxies {
        proxy.delay(Toward::Client, Duration::from_millis(200));
    }
    let acquires_after_split = async |key: &str| {
        // Two other clients have one vote each.
        for node in &nodes[..2] {
            let value = format!("{}:t:60000:", Token::new());
            node.command(&["SET", &format!("lockkit:{key}"), &value]).unwrap();
        }
        let rounds = proxied.proxies[0].rule(Rule::requests(digest("ACQUIRE")));
        let mut acquire = pin!(client.try_acquire(Request::new(key).ttl(LONG_TTL)));
        tokio::select! {
            _ = &mut acquire => return false,
            () = eventually(TEST_TIMEOUT, "a second round", || rounds.count() >= 2) => {}
        }
        delete_lock(&nodes[0], key);
        acquire.await.unwrap().is_some()
    };
    // A vote that takes over 500 ms counts as failed, so a pause can legitimately end an attempt.
    for key in ["a", "b", "c"] {
        if acquires_after_split(key).await {
            return;
        }
    }
    panic!("the client gave up although no rival had a quorum");
}

/// A notification would make all contenders retry at once and split the vote again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rollback_publishes_no_notification() {
    let nodes = Nodes::start(3).unwrap();
    let client = redlock(&nodes, "");
    warm_up(&client).await;
    store_foreign_lock(&nodes[0], "k");
    store_foreign_lock(&nodes[1], "k");
    let mut subscriber = nodes[2].connect().unwrap();
    subscriber.call(&["PSUBSCRIBE", "lockkit:*wake{lockkit:k}"]).unwrap();
    assert!(client.try_acquire("k").await.unwrap().is_none());
    eventually(PROMPTLY, "the votes are rolled back", || count_with_key(&nodes[2..], "k") == 0)
        .await;
    subscriber.set_timeout(NO_STALL_LIMIT).unwrap();
    assert!(subscriber.read().is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forced_release_of_a_minority_reports_no_holder() {
    let nodes = Nodes::start(3).unwrap();
    let client = redlock(&nodes, "");
    let guard = client.acquire(Request::new("k").ttl(LONG_TTL)).await.unwrap();
    eventually(TEST_TIMEOUT, "all servers store the claim", || votes(&nodes[..], &guard) == 3)
        .await;
    // The state in which a release returns: a majority has processed it.
    nodes[..2].iter().for_each(|node| delete_lock(node, "k"));
    let found = client.force_release(guard.key(), lockkit_core::Which::Whoever).await.unwrap();
    assert!(!found, "a minority was reported as a holder");
    assert_eq!(count_with_key(&nodes[..], "k"), 0);
}
