//! Cluster members that crash, restart or are partitioned.

use std::time::Duration;

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::is_on_time;
use conformance_tests::servers::{Data, Etcd, EtcdCluster};
use lockkit_core::{BootInstant, Guard, LockExt, LossReason, Request, Result};
use lockkit_etcd::EtcdLock;
use tokio::task::JoinHandle;

use super::{KEY, PROMPTLY, long_wait};
use crate::clients::*;

/// Enough for an election on a busy machine.
const TTL: Duration = Duration::from_secs(12);

/// A client that initially prefers the member with index `first`.
fn client_at(cluster: &EtcdCluster, first: usize) -> EtcdLock {
    let mut members: Vec<_> = cluster.members().iter().map(Etcd::address).collect();
    members.rotate_left(first);
    client(&members, "ttl=12s")
}

/// Acquires several keys, which the client then renews in batches.
async fn hold_batch(lock: &EtcdLock) -> Vec<Guard> {
    let mut guards = Vec::new();
    for n in 0..3 {
        guards.push(must_acquire(lock, format!("batch{n}")).await);
    }
    guards
}

/// Starts a waiter for [`KEY`] whose watch is on the member with this index. A client prefers the
/// next member after one slow response, so this may take several clients.
async fn waiter_at(cluster: &EtcdCluster, index: usize) -> (EtcdLock, JoinHandle<Result<Guard>>) {
    let watched = || cluster.members().iter().position(|member| member.watchers().unwrap() > 0);
    for _ in 0..5 {
        let waiter = client_at(cluster, index);
        let waiting = tokio::spawn(waiter.acquire(long_wait(KEY)));
        eventually(Strict(TEST_TIMEOUT), "the waiter watches the key", || watched().is_some())
            .await;
        if watched() == Some(index) {
            return (waiter, waiting);
        }
        waiting.abort();
        assert!(waiter.close(TEST_TIMEOUT).await, "the waiter did not leave the queue");
        eventually(Strict(TEST_TIMEOUT), "the watch ends", || watched().is_none()).await;
    }
    panic!("no waiter kept its watch on member {index}");
}

/// Covers ETC-08, CLI-05.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_survives_a_leader_crash() {
    let cluster = EtcdCluster::start().unwrap();
    let leader = cluster.leader().unwrap();
    let lock = client_at(&cluster, leader);
    let mut guards = hold_batch(&client_at(&cluster, leader)).await;
    guards.push(must_acquire(&lock, KEY).await);
    cluster.members()[leader].process().kill().unwrap();
    cluster.wait_for_other_leader(leader).unwrap();
    let elected = BootInstant::now();
    // Only a renewal sent around or after the election can reach this deadline.
    let renewed = |guard: &Guard| guard.deadline().is_some_and(|end| end > elected + TTL * 9 / 10);
    eventually(Strict(TTL), "the new leader renews the claims", || guards.iter().all(renewed))
        .await;
    for n in 0..20 {
        must_acquire(&lock, format!("a{n}")).await.release().await.unwrap();
    }
    for guard in guards {
        assert!(guard.is_held(), "{:?}", guard.loss());
        guard.release().await.unwrap();
    }
}

/// Covers ETC-11.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_survive_rolling_restarts() {
    let cluster = EtcdCluster::start().unwrap();
    let mut holders = Vec::new();
    for n in 0..20 {
        let lock = client_at(&cluster, n % 3);
        let guard = must_acquire(&lock, format!("a{n}")).await;
        holders.push((lock, guard));
    }
    let batching = client_at(&cluster, 0);
    for guard in hold_batch(&batching).await {
        holders.push((batching.clone(), guard));
    }
    for round in 0..10 {
        cluster.members()[round % 3].process().restart(Data::Kept).unwrap();
        cluster.wait_until_settled().unwrap();
        for (_, guard) in &holders {
            assert!(guard.is_held(), "in round {round}: {:?}", guard.loss());
        }
    }
    // Every lease must also be extended after the last restart.
    let end = BootInstant::now() + TTL * 9 / 10;
    let renewed = |guard: &Guard| guard.deadline().is_some_and(|at| at > end);
    let all = || holders.iter().all(|(_, guard)| renewed(guard));
    eventually(Strict(TTL), "all claims are renewed", all).await;
}

/// Covers ETC-17.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiter_fails_over_from_a_partitioned_member() {
    let cluster = EtcdCluster::start().unwrap();
    let leader = cluster.leader().unwrap();
    let isolated = (leader + 1) % 3;
    let holder = client_at(&cluster, leader);
    let held = must_acquire(&holder, KEY).await;
    let (_waiter, waiting) = waiter_at(&cluster, isolated).await;
    cluster.partition(isolated);
    held.release().await.unwrap();
    let within = tokio::time::timeout(Duration::from_secs(10), waiting).await;
    let guard = within.expect("the waiter did not fail over").unwrap().unwrap();
    // Keep-alives must fail over too.
    let deadline = guard.deadline().unwrap();
    let renewed = || guard.deadline().is_some_and(|now| now > deadline);
    eventually(Strict(TTL), "the claim is renewed", renewed).await;
    guard.release().await.unwrap();
}

/// The holder releases during the election, while the waiter's watch is disconnected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiter_acquires_after_a_leader_crash() {
    let cluster = EtcdCluster::start().unwrap();
    let leader = cluster.leader().unwrap();
    let holder = client_at(&cluster, leader);
    let held = must_acquire(&holder, KEY).await;
    let (_waiter, waiting) = waiter_at(&cluster, leader).await;
    cluster.members()[leader].process().kill().unwrap();
    // If the election outlasts `op_timeout`, the release is retried in the background.
    if let Err(error) = held.release().await {
        assert_eq!(error.reason(), "unavailable", "{error}");
    }
    let within = tokio::time::timeout(Duration::from_secs(20), waiting).await;
    let guard = within.expect("the waiter never acquired the lock").unwrap().unwrap();
    assert!(guard.fence() > held.fence());
    guard.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quorum_loss_prevents_grants_and_notifies_holders() {
    let cluster = EtcdCluster::start().unwrap();
    let members: Vec<_> = cluster.members().iter().map(Etcd::address).collect();
    let holder = client(&members, "ttl=3s");
    let other = client(&members, "ttl=12s");
    let guard = must_acquire(&holder, KEY).await;
    let batch = hold_batch(&client(&members, "ttl=3s")).await;
    for member in &cluster.members()[1..] {
        member.process().kill().unwrap();
    }
    let limit = Duration::from_secs(1);
    for key in [KEY, "free"] {
        let start = BootInstant::now();
        let refused = other.acquire(Request::new(key).timeout(limit)).await;
        assert!(refused.is_err(), "`{key}` was granted without a majority");
        let took = BootInstant::now().since(start);
        assert!(is_on_time(took, limit + PROMPTLY / 2), "`{key}`: timed out late");
    }
    for guard in batch.iter().chain([&guard]) {
        let lost = guard.lost().await;
        assert!(matches!(lost.reason, LossReason::Expired { .. }), "{lost}");
    }
    cluster.start_all_again().unwrap();
    let again = must_acquire(&other, long_wait(KEY)).await;
    assert!(again.fence() > guard.fence());
    again.release().await.unwrap();
}
