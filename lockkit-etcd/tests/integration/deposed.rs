//! A leader that was replaced without noticing still responds to keep-alives.

use std::time::Instant;

use conformance_tests::servers::{Disconnect, Etcd, EtcdCluster, Framing, Proxy};
use lockkit_core::{Deadline, DistributedLock};

use crate::batches::{LIMIT, hold, renew_all};
use crate::clients::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keep_alive_from_a_deposed_leader_does_not_count() {
    renew_after_the_leader_is_deposed(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keep_alive_from_a_deposed_leader_does_not_count_for_a_batch() {
    renew_after_the_leader_is_deposed(8).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deposed_leader_cannot_report_a_lease_as_lost() {
    renew_through_a_leader_that_missed_the_grant(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deposed_leader_cannot_report_the_lease_of_a_batch_as_lost() {
    renew_through_a_leader_that_missed_the_grant(8).await;
}

/// The deposed leader responds that the lease does not exist.
async fn renew_through_a_leader_that_missed_the_grant(claims: usize) {
    let cluster = EtcdCluster::start().unwrap();
    let members = cluster.members();
    let old = cluster.leader().unwrap();
    members[old].process().stop().unwrap();
    cluster.partition(old);
    let new = cluster.wait_for_other_leader(old).unwrap();
    let proxy = Proxy::start_framed(members[new].address(), Framing::Raw).unwrap();
    let lock = client(&[proxy.address(), members[old].address(), members[new].address()], "");
    let mut holders = hold(&lock, claims, LIMIT * 6).await;
    let leases = || Vec::from_iter(members[new].keys(PREFIX).unwrap().iter().map(|key| key.lease));
    let before = leases();
    outlast_the_last_keep_alive(claims).await;

    // The first keep-alive fails over to the old leader.
    proxy.refuse();
    proxy.disconnect(Disconnect::Reset);
    members[old].process().resume().unwrap();
    assert!(renew_all(&mut holders).await.is_empty(), "the claim was reported as gone");
    // The loss of a lease ends all its claims, and a renewal then moves the key to a new lease.
    assert_eq!(leases(), before, "the lease was reported lost");
}

/// A batch accepts a keep-alive that is up to TTL/30 old, and these tests need a new one.
async fn outlast_the_last_keep_alive(claims: usize) {
    if claims > 1 {
        tokio::time::sleep(LIMIT * 6 / 30).await;
    }
}

async fn renew_after_the_leader_is_deposed(claims: usize) {
    let cluster = EtcdCluster::start().unwrap();
    let members = cluster.members();
    let old = cluster.leader().unwrap();
    let mut addresses: Vec<_> = members.iter().map(Etcd::address).collect();
    addresses.rotate_left(old);
    let lock = client(&addresses, "");
    let mut holders = hold(&lock, claims, LIMIT * 6).await;
    // Opens the keep-alive stream to the leader.
    holders[0].renew(Deadline::after(LIMIT)).await.unwrap();
    outlast_the_last_keep_alive(claims).await;

    // While it is paused, the leader cannot notice that it has lost its followers.
    members[old].process().stop().unwrap();
    cluster.partition(old);
    cluster.wait_for_other_leader(old).unwrap();
    // Reads fail over to the majority, but the keep-alive stream stays on the old leader.
    let start = Instant::now();
    while let Err(error) = lock.ping().await {
        assert!(start.elapsed() < LIMIT, "{error}");
    }
    members[old].process().resume().unwrap();

    assert!(renew_all(&mut holders).await.is_empty(), "a claim was reported as gone");
    let majority = [1, 2].map(|next| &members[(old + next) % 3]);
    let renewals =
        majority.map(|member| member.metric("etcd_debugging_lease_renewed_total", &[]).unwrap());
    assert_ne!(renewals, [0, 0], "only the deposed leader extended the lease");
}
