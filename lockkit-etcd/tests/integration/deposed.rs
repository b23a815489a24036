//! A leader that was replaced without noticing still acknowledges keep-alives.

use std::time::Instant;

use conformance_tests::servers::{Etcd, EtcdCluster};
use lockkit_core::DistributedLock;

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

async fn renew_after_the_leader_is_deposed(claims: usize) {
    let cluster = EtcdCluster::start().unwrap();
    let (members, old) = (cluster.members(), cluster.leader().unwrap());
    let mut addresses: Vec<_> = members.iter().map(Etcd::address).collect();
    addresses.rotate_left(old);
    let lock = client(&addresses, "");
    let mut holders = hold(&lock, claims, LIMIT * 6).await;
    // Opens the keep-alive stream to the leader.
    holders[0].renew(LIMIT).await.unwrap();
    // A batch accepts a keep-alive that is up to TTL/30 old, and this test needs a new one.
    if claims > 1 {
        tokio::time::sleep(LIMIT * 6 / 30).await;
    }

    // While it is paused, the leader cannot notice that it has lost its followers.
    members[old].process().stop().unwrap();
    cluster.cut_off(old);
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
