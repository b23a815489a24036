//! The ZooKeeper ensemble fixture: leader changes, partitions and restarts.

use std::time::Duration;

use conformance_tests::servers::{Data, Zookeeper, ZookeeperEnsemble, until};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the indices of the other two members.
fn others(member: usize) -> [usize; 2] {
    [(member + 1) % 3, (member + 2) % 3]
}

/// Creates a node, retrying because `member` may be in a leader election.
fn create_with_retry(member: &Zookeeper, path: &str) {
    until(path, TIMEOUT, || Ok(member.create(path, "").is_ok())).unwrap();
}

#[test]
#[ignore = "full tier: slow"]
fn a_killed_leader_is_replaced_and_rejoins() {
    let ensemble = ZookeeperEnsemble::start().unwrap();
    assert_eq!(ensemble.hosts().split(',').count(), 3);
    let members = ensemble.members();
    let old = ensemble.leader().unwrap();
    create_with_retry(&members[others(old)[0]], "/a");
    members[old].process().kill().unwrap();
    let new = ensemble.wait_for_other_leader(old).unwrap();
    create_with_retry(&members[new], "/b");
    members[old].process().start_again(Data::Kept).unwrap();
    ensemble.wait_until_settled().unwrap();
    assert_eq!(members[old].nodes("/").unwrap(), ["/a", "/b"]);
}

#[test]
#[ignore = "full tier: slow"]
fn a_paused_leader_is_replaced_and_a_minority_cannot_write() {
    let ensemble = ZookeeperEnsemble::start().unwrap();
    let members = ensemble.members();
    let old = ensemble.leader().unwrap();
    members[old].process().stop().unwrap();
    let new = ensemble.wait_for_other_leader(old).unwrap();
    let last = others(old).into_iter().find(|member| *member != new).unwrap();
    create_with_retry(&members[last], "/a");
    members[last].process().kill().unwrap();
    members[new].create("/b", "").unwrap_err();
    until("no leader", TIMEOUT, || Ok(ensemble.leader().is_err())).unwrap();
    members[old].process().resume().unwrap();
    create_with_retry(&members[new], "/c");
}

#[test]
#[ignore = "full tier: slow"]
fn partitioned_members_stay_reachable_but_stop_serving() {
    let ensemble = ZookeeperEnsemble::start().unwrap();
    let members = ensemble.members();
    let old = ensemble.leader().unwrap();
    ensemble.partition(old);
    let new = ensemble.wait_for_other_leader(old).unwrap();
    for other in others(old) {
        create_with_retry(&members[other], &format!("/after{other}"));
    }
    // The old leader is still running, but has no quorum.
    let not_serving = || {
        Ok(members[old]
            .four_letter_command("srvr")
            .is_err_and(|e| e.to_string().contains("serving")))
    };
    until("quorum loss", TIMEOUT, not_serving).unwrap();
    ensemble.heal(old);
    ensemble.wait_until_settled().unwrap();
    assert_eq!(members[old].nodes("/").unwrap().len(), 2);
    // Partitioning a follower does not change the leader.
    let leader = ensemble.leader().unwrap();
    assert_eq!(leader, new);
    let [isolated, other] = others(leader);
    ensemble.partition(isolated);
    create_with_retry(&members[other], "/c");
    until("quorum loss", TIMEOUT, || Ok(members[isolated].four_letter_command("srvr").is_err()))
        .unwrap();
    assert_eq!(ensemble.leader().unwrap(), leader);
    ensemble.heal(isolated);
    ensemble.wait_until_settled().unwrap();
    assert_eq!(members[isolated].nodes("/").unwrap().len(), 3);
}

#[test]
#[ignore = "full tier: slow"]
fn the_ensemble_recovers_after_all_members_are_killed() {
    let member = Zookeeper::builder().user("app", "secret", "/app");
    let ensemble = ZookeeperEnsemble::builder().member(member).start().unwrap();
    ensemble.members()[1].create("/app/a", "").unwrap();
    ensemble.kill_all().unwrap();
    assert!(ensemble.members().iter().all(|member| !member.process().is_running().unwrap()));
    ensemble.start_all_again().unwrap();
    for member in ensemble.members() {
        assert_eq!(member.nodes("/").unwrap(), ["/app", "/app/a"]);
    }
}
