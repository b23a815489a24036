//! A leader that was replaced without noticing still responds to keep-alives.

use std::time::Instant;

use conformance_tests::servers::{Cut, Etcd, EtcdCluster, Framing, Proxy};
use lockkit_core::{DistributedLock, Renewal};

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

/// The deposed leader has not seen the grant, so it responds that the lease does not exist.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deposed_leader_cannot_report_a_lease_as_lost() {
    let cluster = EtcdCluster::start().unwrap();
    let (members, old) = (cluster.members(), cluster.leader().unwrap());
    members[old].process().stop().unwrap();
    cluster.cut_off(old);
    let new = cluster.wait_for_other_leader(old).unwrap();
    let proxy = Proxy::start_framed(members[new].address(), Framing::Raw).unwrap();
    let lock = client(&[proxy.address(), members[old].address(), members[new].address()], "");
    let mut holder = hold(&lock, 1, LIMIT * 6).await.remove(0);
    let lease = members[new].keys(PREFIX).unwrap()[0].lease;

    // The first keep-alive fails over to the old leader.
    proxy.refuse();
    proxy.cut(Cut::Reset);
    members[old].process().resume().unwrap();
    let renewal = holder.renew(LIMIT).await.unwrap();
    assert!(matches!(renewal, Renewal::Extended(_)), "the claim was reported as gone");
    // The loss of a lease ends all its claims, and a renewal then moves the key to a new lease.
    assert_eq!(members[new].keys(PREFIX).unwrap()[0].lease, lease, "the lease was reported lost");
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
