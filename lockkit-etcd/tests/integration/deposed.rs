//! A leader that was replaced without noticing still acknowledges keep-alives.

use std::time::{Duration, Instant};

use conformance_tests::servers::{Etcd, EtcdCluster};
use lockkit_core::{Attempt, Claim, DistributedLock, Key, Mode, Renewal, Stage};

use crate::clients::*;

const LIMIT: Duration = Duration::from_secs(20);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keep_alive_from_a_deposed_leader_does_not_count() {
    let cluster = EtcdCluster::start().unwrap();
    let (members, old) = (cluster.members(), cluster.leader().unwrap());
    let mut addresses: Vec<_> = members.iter().map(Etcd::address).collect();
    addresses.rotate_left(old);
    let lock = client(&addresses, "");
    let mut holder = lock.contend(Claim::new(Key::new("k").unwrap(), Mode::Exclusive, LIMIT * 6));
    assert!(matches!(holder.attempt(Stage::Try, LIMIT).await, Ok(Attempt::Granted { .. })));
    // Opens the keep-alive stream to the leader.
    holder.renew(LIMIT).await.unwrap();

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

    assert!(matches!(holder.renew(LIMIT).await.unwrap(), Renewal::Extended(_)));
    let majority = [1, 2].map(|next| &members[(old + next) % 3]);
    let renewals =
        majority.map(|member| member.metric("etcd_debugging_lease_renewed_total", &[]).unwrap());
    assert_ne!(renewals, [0, 0], "only the deposed leader extended the lease");
}
