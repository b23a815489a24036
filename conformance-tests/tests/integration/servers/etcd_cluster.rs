//! The etcd cluster fixture: leader changes, partitions and restarts.

use std::time::Duration;

use conformance_tests::servers::{Data, Etcd, EtcdCluster, Program, Result, until};

const TIMEOUT: Duration = Duration::from_secs(20);
const CLI: Program = Program { name: "etcdctl", package: "etcd-client" };

/// Writes `key` through the client port of `member`.
fn put(member: &Etcd, key: &str) -> Result<String> {
    put_within(member, key, TIMEOUT)
}

/// Like [`put`], with a short timeout because the member may have no quorum.
fn try_put(member: &Etcd, key: &str) -> Result<String> {
    put_within(member, key, Duration::from_secs(2))
}

fn put_within(member: &Etcd, key: &str, limit: Duration) -> Result<String> {
    let endpoint = format!("--endpoints=http://{}", member.address());
    let timeout = format!("--command-timeout={}s", limit.as_secs());
    CLI.run(&[&endpoint, &timeout, "put", key, "v"])
}

fn wait_for(member: &Etcd, key: &str) {
    until("the key", TIMEOUT, || Ok(member.keys(key).is_ok_and(|keys| !keys.is_empty()))).unwrap();
}

/// Returns the indices of the other two members.
fn others(member: usize) -> [usize; 2] {
    [(member + 1) % 3, (member + 2) % 3]
}

#[test]
#[ignore = "full tier: slow"]
fn a_killed_leader_is_replaced_and_rejoins() {
    let cluster = EtcdCluster::start().unwrap();
    assert_eq!(cluster.hosts().split(',').count(), 3);
    let members = cluster.members();
    let old = cluster.leader().unwrap();
    put(&members[others(old)[0]], "a").unwrap();
    members[old].process().kill().unwrap();
    let new = cluster.wait_for_other_leader(old).unwrap();
    assert_ne!(new, old);
    put(&members[new], "b").unwrap();
    members[old].process().start_again(Data::Kept).unwrap();
    cluster.wait_until_settled().unwrap();
    assert_eq!(members[old].keys("").unwrap().len(), 2);
}

#[test]
#[ignore = "full tier: slow"]
fn a_paused_leader_is_replaced_and_a_minority_cannot_write() {
    let cluster = EtcdCluster::start().unwrap();
    let members = cluster.members();
    let old = cluster.leader().unwrap();
    members[old].process().stop().unwrap();
    let new = cluster.wait_for_other_leader(old).unwrap();
    let last = others(old).into_iter().find(|member| *member != new).unwrap();
    put(&members[last], "a").unwrap();
    members[last].process().kill().unwrap();
    try_put(&members[new], "b").unwrap_err();
    cluster.leader().unwrap_err();
    members[old].process().resume().unwrap();
    until("a majority", TIMEOUT, || Ok(try_put(&members[new], "c").is_ok())).unwrap();
}

#[test]
#[ignore = "full tier: slow"]
fn leadership_can_be_transferred() {
    let cluster = EtcdCluster::start().unwrap();
    let old = cluster.leader().unwrap();
    for to in others(old) {
        cluster.move_leader(to).unwrap();
        assert_eq!(cluster.leader().unwrap(), to);
    }
}

#[test]
#[ignore = "full tier: slow"]
fn a_partitioned_leader_is_replaced_but_stays_reachable() {
    let cluster = EtcdCluster::start().unwrap();
    let members = cluster.members();
    let old = cluster.leader().unwrap();
    put(&members[old], "before").unwrap();
    cluster.partition(old);
    let new = cluster.wait_for_other_leader(old).unwrap();
    put(&members[new], "after").unwrap();
    // The old leader responds, but cannot commit writes.
    assert!(members[old].metric("etcd_server_has_leader", &[]).is_ok());
    try_put(&members[old], "minority").unwrap_err();
    // The other two members form a majority, and both accept writes.
    for other in others(old) {
        put(&members[other], "majority").unwrap();
    }
    cluster.heal(old);
    cluster.wait_until_settled().unwrap();
    wait_for(&members[old], "after");
}

#[test]
#[ignore = "full tier: slow"]
fn a_partitioned_follower_does_not_affect_the_majority() {
    let cluster = EtcdCluster::start().unwrap();
    let members = cluster.members();
    let leader = cluster.leader().unwrap();
    let [isolated, other] = others(leader);
    cluster.partition(isolated);
    until("leader loss", TIMEOUT, || {
        Ok(members[isolated].metric("etcd_server_has_leader", &[])? == 0)
    })
    .unwrap();
    try_put(&members[isolated], "k").unwrap_err();
    // The isolated member starts elections, but no traffic crosses the partition.
    let from = format!("From=\"{}\"", members[isolated].id().unwrap());
    let received = "etcd_network_peer_received_bytes_total";
    let bytes_received = || {
        let received_by = |member: usize| members[member].metric(received, &[&from]);
        // The metric is missing if the two followers have never exchanged a message.
        let by_the_others = (received_by(leader).unwrap(), received_by(other).unwrap_or(0));
        (members[isolated].metric(received, &[]).unwrap(), by_the_others)
    };
    let campaigns = || members[isolated].process().output().matches("became candidate").count();
    let before = bytes_received();
    let campaigns_before = campaigns();
    until("campaigns", TIMEOUT, || Ok(campaigns() >= campaigns_before + 2)).unwrap();
    assert_eq!(bytes_received(), before);
    assert_eq!(cluster.leader().unwrap(), leader);
    put(&members[other], "k").unwrap();
    cluster.heal(isolated);
    cluster.wait_until_settled().unwrap();
    put(&members[isolated], "l").unwrap();
}

#[test]
#[ignore = "full tier: slow"]
fn the_cluster_recovers_after_all_members_are_killed() {
    let member = Etcd::builder().user("app", "secret", "app:");
    let cluster = EtcdCluster::builder().member(member).start().unwrap();
    let members = cluster.members();
    members[0].put("k", "v", 0).unwrap();
    put(&members[1], "app:k").unwrap_err();
    cluster.kill_all().unwrap();
    assert!(members.iter().all(|member| !member.process().is_running().unwrap()));
    cluster.start_all_again().unwrap();
    for member in members {
        assert_eq!(member.keys("").unwrap().len(), 1);
    }
}
