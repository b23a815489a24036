//! A key is reported as busy only on evidence of a holder.

use conformance_tests::servers::Toward;
use lockkit_core::{Error, Token};

use super::*;

/// Stores the vote of another exclusive claim.
fn store_vote(node: &Redis) {
    node.command(&["SET", "lockkit:k", &format!("{}:t:60000:", Token::new())]).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_split_vote_that_persists_is_an_error() {
    let nodes = Nodes::start(3).unwrap();
    let client = redlock(&nodes, "op_timeout=10s");
    nodes[..2].iter().for_each(store_vote);
    for request in [Request::new("k"), Request::new("k").shared()] {
        let result = client.try_acquire(request).await;
        assert!(matches!(result, Err(Error::Unavailable(_))), "nobody holds the key: {result:?}");
    }
}

/// Each client is close to one of the two remaining instances, and gets its vote.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_two_simultaneous_callers_wins_with_an_instance_down() {
    let nodes = Nodes::start(3).unwrap();
    let far = [0, 1].map(|index| Proxy::start(nodes[index].address()).unwrap());
    let clients = [(0, 1), (1, 0)].map(|(near, other)| {
        let hosts = [nodes[near].address(), far[other].address(), nodes[2].address()];
        client_at(&format!("redlock://{},{},{}?op_timeout=20s", hosts[0], hosts[1], hosts[2]))
    });
    for client in &clients {
        warm_up(client).await;
    }
    nodes[2].process().kill().unwrap();
    far.iter().for_each(|proxy| proxy.delay(Toward::Server, Duration::from_millis(15)));
    for round in 0..6 {
        let request = Request::new(format!("k{round}"));
        let rival = if round % 2 == 0 { request.clone() } else { request.clone().shared() };
        let results = tokio::join!(clients[0].try_acquire(request), clients[1].try_acquire(rival));
        let a = results.0.unwrap();
        let b = results.1.unwrap();
        assert!(a.is_some() != b.is_some(), "expected one winner: {a:?}, {b:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_that_is_visible_on_a_minority_makes_the_key_busy() {
    let nodes = Nodes::start(3).unwrap();
    let client = redlock(&nodes, "op_timeout=20s");
    warm_up(&client).await;
    // The holder's second vote is on the instance that fails.
    store_vote(&nodes[0]);
    nodes[2].process().stop().unwrap();
    assert!(client.try_acquire("k").await.unwrap().is_none());
    nodes[2].process().kill().unwrap();
    for request in [Request::new("k"), Request::new("k").shared()] {
        assert!(client.try_acquire(request).await.unwrap().is_none());
    }
    wait_until_empty(&nodes[1..2]).await;
}
