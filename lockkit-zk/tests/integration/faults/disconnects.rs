//! Lost connections, and the requests that were in flight on them.

use std::time::Duration;

use conformance_tests::servers::{Action, Disconnect, Framing, Proxy, Rule, Toward};
use lockkit_core::{
    Attempt, BootInstant, Claim, Deadline, DistributedLock, Key, LockExt, LossReason, Mode,
    Released, Renewal, Request, Stage,
};
use lockkit_zk::ZkLock;

use super::fixture::*;

fn through_proxy(params: &str) -> (Proxy, ZkLock) {
    let proxy = Proxy::start_framed(server().address(), Framing::Raw).unwrap();
    let lock = client(&[proxy.address()], params);
    (proxy, lock)
}

/// The connection closes after the server creates the node and before the response arrives.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_recovers_its_node_after_a_lost_create_response() {
    let (proxy, lock) = through_proxy("ttl=9s");
    let other = client(&[server().address()], "");
    must_acquire(&lock, "net-warm").await.release().await.unwrap();
    for (key, wait) in [("net-free", false), ("net-busy", true)] {
        let held = if wait { Some(must_acquire(&other, key).await) } else { None };
        let create =
            Rule::requests(format!("/{key}/_c_")).act(Action::CutAtAnswer(Disconnect::Finish));
        let cut = proxy.rule(create.times(1));
        let acquire = tokio::spawn(lock.acquire(waiting_request(key)));
        tokio::task::block_in_place(|| cut.wait(1, TIMEOUT)).unwrap();
        let queued = if wait { 2 } else { 1 };
        wait_for_queue_len(server(), key, queued).await;
        let original_node = queue(server(), key).pop().unwrap();
        let waiter = tokio::spawn(other.acquire(waiting_request(key)));
        wait_for_queue_len(server(), key, queued + 1).await;
        if let Some(held) = held {
            held.release().await.unwrap();
        }
        let guard = acquire.await.unwrap().unwrap();
        assert_eq!(queue(server(), key)[0], original_node, "the original node was not reused");
        assert_eq!(queue(server(), key).len(), 2);
        guard.release().await.unwrap();
        waiter.await.unwrap().unwrap().release().await.unwrap();
        assert_eq!(queue(server(), key), [""; 0]);
    }
}

/// Two acquires time out while responses are withheld: one during its create, one while queued.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn abandoned_nodes_are_deleted_after_a_reconnect() {
    let (proxy, lock) = through_proxy("ttl=9s&connect_timeout=3s");
    must_acquire(&lock, "net-left").await.release().await.unwrap();
    let held = must_acquire(&lock, "net-held").await;
    let waiting = lock.acquire(Request::new("net-held").timeout(Duration::from_millis(1500)));
    let waiting = tokio::spawn(waiting);
    wait_for_queue_len(server(), "net-held", 2).await;
    proxy.hold(Toward::Client);
    let abandoned = lock.acquire(Request::new("net-left").timeout(Duration::from_millis(300)));
    abandoned.await.unwrap_err();
    waiting.await.unwrap().unwrap_err();
    proxy.disconnect(Disconnect::Reset);
    proxy.pass(Toward::Client);
    wait_for_queue_len(server(), "net-left", 0).await;
    wait_for_queue_len(server(), "net-held", 1).await;
    assert!(held.is_held());
    held.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reconnects_preserve_locks_and_queue_order() {
    // The disconnects span more than the session timeout, so the holder must renew between them.
    let (proxy, lock) = through_proxy(&format!("ttl=6s&{LONG_TIMEOUTS}"));
    let guard = must_acquire(&lock, "net-short").await;
    let mut waiters = Vec::new();
    for n in 2..=4 {
        waiters.push(tokio::spawn(lock.acquire(waiting_request("net-short"))));
        wait_for_queue_len(server(), "net-short", n).await;
    }
    let nodes = queue(server(), "net-short");
    for cut in [Disconnect::Finish, Disconnect::Reset].repeat(5) {
        proxy.disconnect(cut);
        tokio::time::sleep(Duration::from_millis(700)).await;
        assert!(guard.is_held(), "{:?}", guard.loss());
    }
    assert_eq!(queue(server(), "net-short"), nodes, "the queue changed");
    guard.release().await.unwrap();
    for waiter in waiters {
        let guard = within(TIMEOUT, "the next waiter acquires", waiter).await.unwrap().unwrap();
        guard.release().await.unwrap();
    }
}

/// The network drops all traffic, so only the holder's local deadline can reveal the loss.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partitioned_holder_detects_the_loss_before_a_rival_acquires() {
    let (proxy, lock) = through_proxy("ttl=3s&op_timeout=2s");
    let other = client(&[server().address()], LONG_TIMEOUTS);
    let guard = must_acquire(&lock, "net-off").await;
    let deadline = guard.deadline().unwrap();
    proxy.blackhole(Toward::Server);
    proxy.blackhole(Toward::Client);
    let reported = guard.lost();
    let reported = tokio::spawn(async move { (reported.await, BootInstant::now()) });
    let rival = must_acquire(&other, "net-off").await;
    let acquired_at = BootInstant::now();
    assert!(!guard.is_held(), "two holders");
    let (lost, reported) = reported.await.unwrap();
    assert!(reported < acquired_at && reported >= deadline, "{reported:?} {acquired_at:?}");
    assert!(matches!(lost.reason, LossReason::Expired { .. }), "{lost}");
    proxy.pass(Toward::Server);
    proxy.pass(Toward::Client);
    // The session has expired. The next claim opens a new one and queues after the rival.
    let again = tokio::spawn(lock.acquire(waiting_request("net-off")));
    wait_for_queue_len(server(), "net-off", 2).await;
    assert!(rival.is_held());
    assert!(guard.release().await.unwrap_err().is_lost());
    let key = Key::new("net-off").unwrap();
    let holder = other.inspect(&key).await.unwrap().unwrap();
    assert_eq!(holder.fence, rival.fence());
    rival.release().await.unwrap();
    again.await.unwrap().unwrap().release().await.unwrap();
}

/// The engine drops a contender like this when it abandons a release during an outage.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropping_a_contender_deletes_its_node_and_keeps_the_session() {
    let lock = client(&[server().address()], "ttl=9s");
    let other = must_acquire(&lock, "net-other").await;
    let key = Key::new("net-dropped").unwrap();
    let mut dropped = lock.contend(Claim::new(key, Mode::Exclusive, Duration::from_secs(9)));
    dropped.attempt(Stage::First, Deadline::after(TIMEOUT)).await.unwrap();
    assert_eq!(queue(server(), "net-dropped").len(), 1);
    drop(dropped);
    wait_for_queue_len(server(), "net-dropped", 0).await;
    assert!(other.is_held());
    other.release().await.unwrap();
}

/// Such a node could expire with its session while the lock is considered held.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_of_another_session_is_never_adopted() {
    let (proxy, lock) = through_proxy("ttl=9s");
    must_acquire(&lock, "net-warm").await.release().await.unwrap();
    let key = Key::new("net-dead").unwrap();
    for cut in [false, true] {
        let claim = Claim::new(key.clone(), Mode::Exclusive, Duration::from_secs(9));
        let uuid = claim.token.to_string();
        let uuid = [&uuid[..8], &uuid[8..12], &uuid[12..16], &uuid[16..20], &uuid[20..]].join("-");
        server().create("/net-dead", "").unwrap();
        let foreign = format!("/net-dead/_c_{uuid}-lock-0000000000");
        assert!(server().create(&foreign, "").unwrap());
        if cut {
            let create =
                Rule::requests("/net-dead/_c_").act(Action::CutAtAnswer(Disconnect::Finish));
            proxy.rule(create.times(1));
        }
        let mut contender = lock.contend(claim);
        let attempt = contender.attempt(Stage::First, Deadline::after(TIMEOUT)).await.unwrap();
        assert!(matches!(attempt, Attempt::Granted { .. }), "{attempt:?}");
        let nodes = queue(server(), "net-dead");
        assert!(
            nodes.len() == 1 && nodes[0] != foreign,
            "adopted another session's node: {nodes:?}"
        );
        assert!(matches!(
            contender.renew(Deadline::after(TIMEOUT)).await.unwrap(),
            Renewal::Extended(_)
        ));
        assert_eq!(contender.release(Deadline::after(TIMEOUT)).await.unwrap(), Released::Freed);
    }
}

/// A request that seemed lost, and was repeated, takes effect while the lock is held.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_deletes_the_node_of_a_delayed_request() {
    let (proxy, lock) = through_proxy("ttl=9s");
    let cut =
        proxy.rule(Rule::requests("/net-late/_c_").act(Action::Cut(Disconnect::Finish)).times(1));
    let guard = must_acquire(&lock, "net-late").await;
    assert_eq!(cut.count(), 1);
    let node = queue(server(), "net-late").remove(0);
    let without_sequence = &node[..node.len() - 10];
    assert!(server().create(&format!("{without_sequence}0000000099"), "").unwrap());
    guard.release().await.unwrap();
    assert_eq!(queue(server(), "net-late"), [""; 0], "the delayed node remains");
}
