//! Crashes, pauses and partitions in a three-server ensemble. The scenarios share one ensemble,
//! because it is slow to start.

use std::net::SocketAddr;
use std::time::Duration;

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::servers::{Data, Framing, Proxy, Zookeeper, ZookeeperEnsemble};
use lockkit_core::{BootInstant, Error, Guard, LockExt, LossReason, Request};

use super::fixture::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn guarantees_hold_during_server_failures() {
    let member = Zookeeper::builder().set("maxSessionTimeout", 60_000);
    let ensemble = ZookeeperEnsemble::builder().member(member).start().unwrap();
    let addresses: Vec<_> = ensemble.members().iter().map(Zookeeper::address).collect();
    a_partitioned_follower_cannot_renew_a_lease(&ensemble, &addresses).await;
    clients_fail_over_from_a_paused_server(&ensemble, &addresses).await;
    orphans_created_by_a_resumed_server_are_deleted(&ensemble, &addresses).await;
    locks_survive_a_leader_crash(&ensemble, &addresses).await;
    no_lock_is_granted_without_a_quorum(&ensemble, &addresses).await;
}

async fn wait_until_settled(ensemble: &ZookeeperEnsemble) {
    tokio::task::block_in_place(|| ensemble.wait_until_settled()).unwrap();
}

/// Releases `guard`. If the request times out, the client completes the release in the background.
async fn release_eventually(guard: Guard) {
    match guard.release().await {
        Ok(()) | Err(Error::Unavailable(_)) => {}
        Err(error) => panic!("{error}"),
    }
}

/// The partitioned follower keeps serving stale reads while the leader expires the session.
async fn a_partitioned_follower_cannot_renew_a_lease(
    ensemble: &ZookeeperEnsemble,
    addresses: &[SocketAddr],
) {
    let follower = (ensemble.leader().unwrap() + 1) % addresses.len();
    let others: Vec<_> =
        addresses.iter().copied().filter(|address| *address != addresses[follower]).collect();
    let lock = client(&addresses[follower..=follower], "ttl=3s");
    let other = client(&others, LONG_TIMEOUTS);
    let guard = must_acquire(&lock, "partitioned").await;
    ensemble.partition(follower);
    let reported = guard.lost();
    let reported = tokio::spawn(async move { (reported.await, BootInstant::now()) });
    let rival = must_acquire(&other, "partitioned").await;
    let acquired_at = BootInstant::now();
    assert!(!guard.is_held(), "two holders");
    let (lost, reported) = reported.await.unwrap();
    assert!(reported < acquired_at, "loss reported {:?} too late", reported.since(acquired_at));
    println!("loss reported {:?} before the rival acquired: {lost}", acquired_at.since(reported));
    ensemble.heal(follower);
    rival.release().await.unwrap();
    wait_until_settled(ensemble).await;
}

/// The paused server accepts connections but never responds. A third of clients try it first.
async fn clients_fail_over_from_a_paused_server(
    ensemble: &ZookeeperEnsemble,
    addresses: &[SocketAddr],
) {
    let follower = (ensemble.leader().unwrap() + 1) % addresses.len();
    let paused = ensemble.members()[follower].process();
    paused.stop().unwrap();
    for n in 0..9 {
        // The default timeouts must leave enough time to fail over.
        let client = client(addresses, "");
        let guard = client
            .acquire(format!("paused:{n}"))
            .await
            .expect("two of three servers are available");
        guard.release().await.unwrap();
        assert!(client.close(TIMEOUT).await);
    }
    paused.resume().unwrap();
    wait_until_settled(ensemble).await;
}

/// A resumed server processes its buffered requests: a reconnect moves the session back to it, and
/// it then creates nodes for claims that have already been abandoned.
async fn orphans_created_by_a_resumed_server_are_deleted(
    ensemble: &ZookeeperEnsemble,
    addresses: &[SocketAddr],
) {
    let follower = (ensemble.leader().unwrap() + 1) % addresses.len();
    let paused = ensemble.members()[follower].process();
    let next = addresses[(follower + 1) % addresses.len()];
    let proxy = Proxy::start_framed(addresses[follower], Framing::Raw).unwrap();
    // The short timeout ends the pause before the leader drops the follower after `syncLimit`.
    let lock = client(&[proxy.address()], "ttl=9s&op_timeout=300ms");
    let other = client(&[next], LONG_TIMEOUTS);
    let keys: Vec<_> = (0..80).map(|n| format!("old-{n}")).collect();
    let (abandoned, retried) = keys.split_at(60);
    for key in &keys {
        release_eventually(must_acquire(&lock, key.as_str()).await).await;
    }
    paused.stop().unwrap();
    let retried: Vec<_> =
        retried.iter().map(|key| tokio::spawn(lock.acquire(waiting_request(key)))).collect();
    let attempts: Vec<_> =
        abandoned.iter().map(|key| tokio::spawn(lock.try_acquire(key.as_str()))).collect();
    for acquire in attempts {
        assert!(acquire.await.unwrap().is_err(), "a paused server responded");
    }
    eventually(Strict(TIMEOUT), "the client tries to reconnect", || proxy.total() > 1).await;
    proxy.set_server(next);
    release_eventually(must_acquire(&lock, "another").await).await;
    paused.resume().unwrap();
    wait_until_settled(ensemble).await;
    for acquire in retried {
        // These claims sent their create request to both servers.
        release_eventually(acquire.await.unwrap().unwrap()).await;
    }
    let free = async {
        for key in &keys {
            must_acquire(&other, key.as_str()).await.release().await.unwrap();
        }
    };
    // One TTL for the sweep to remove an orphaned node, and one for the 80 acquires.
    within(Duration::from_secs(18), "all keys are free", free).await;
}

async fn locks_survive_a_leader_crash(ensemble: &ZookeeperEnsemble, addresses: &[SocketAddr]) {
    // Long enough for an election on a busy machine.
    let locks = [(); 3].map(|()| client(addresses, "ttl=30s"));
    let held = must_acquire(&locks[0], "held").await;
    let waiting = tokio::spawn(locks[1].acquire(waiting_request("held")));
    let released = must_acquire(&locks[2], "released").await;
    wait_for_queue_len(&ensemble.members()[0], "held", 2).await;
    let leader = ensemble.leader().unwrap();
    ensemble.members()[leader].process().kill().unwrap();
    // This release is sent during the leader election.
    release_eventually(released).await;
    must_acquire(&locks[0], "released").await.release().await.unwrap();
    assert!(held.is_held() && !waiting.is_finished(), "{:?}", held.loss());
    held.release().await.unwrap();
    let next = within(TIMEOUT, "the waiter acquires", waiting).await.unwrap().unwrap();
    next.release().await.unwrap();
    let dead = &ensemble.members()[leader];
    tokio::task::block_in_place(|| dead.process().start_again(Data::Kept)).unwrap();
    wait_until_settled(ensemble).await;
}

async fn no_lock_is_granted_without_a_quorum(
    ensemble: &ZookeeperEnsemble,
    addresses: &[SocketAddr],
) {
    let lock = client(addresses, "ttl=3s");
    let other = client(addresses, "ttl=9s&op_timeout=5s");
    let guard = must_acquire(&lock, "all").await;
    let waiting = tokio::spawn(other.acquire(Request::new("all").wait_forever()));
    wait_for_queue_len(&ensemble.members()[0], "all", 2).await;
    for member in &ensemble.members()[1..] {
        member.process().kill().unwrap();
    }
    let lost = within(Duration::from_secs(3), "the loss is reported", guard.lost()).await;
    assert!(!matches!(lost.reason, LossReason::Gone), "{lost}");
    let tried = lock.try_acquire("free").await.unwrap_err();
    assert!(matches!(tried, Error::Unavailable(_)), "{tried:?}");
    let wait = Duration::from_millis(600);
    let waited = lock.acquire(Request::new("free").timeout(wait)).await.unwrap_err();
    assert!(waited.is_retryable() && waited.reason() == "unavailable", "{waited:?}");
    assert!(!waiting.is_finished());
    ensemble.kill_all().unwrap();
    tokio::task::block_in_place(|| ensemble.start_all_again()).unwrap();
    let next = within(TIMEOUT, "the waiter acquires", waiting).await.unwrap().unwrap();
    next.release().await.unwrap();
    must_acquire(&other, "free").await.release().await.unwrap();
}
