//! Faults for an etcd cluster.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use conformance_tests::histories::{Fault, FaultContext};
use conformance_tests::servers::{Data, Etcd, EtcdCluster, EtcdKey, Started, eventually, until};

use super::{killed, stopped};

/// How long a member may take to reach the leader's revision.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn cluster<'a>(started: &'a Started, _: &str) -> Vec<Fault<'a>> {
    let cluster = started.servers::<EtcdCluster>().unwrap();
    let members = cluster.members();
    let leader = move || eventually("a leader", CATCH_UP_TIMEOUT, || cluster.leader()).unwrap();
    let random_follower = move |scene: &mut FaultContext<'_>| {
        (leader() + 1 + scene.number(members.len() - 1)) % members.len()
    };
    let partition = move |scene: &mut FaultContext<'_>, member| {
        cluster.partition(member);
        scene.wait(500..2_000);
        cluster.heal(member);
    };
    let faults = [
        killed("leader killed", move |_| members[leader()].process()),
        stopped("member stopped", move |random| members[random % members.len()].process()),
        Fault::new("leader cut off", move |scene| partition(scene, leader())),
        Fault::new("leader deposed", move |scene| depose(cluster, leader(), scene)),
        Fault::new("follower cut off", move |scene| {
            let other = random_follower(scene);
            partition(scene, other);
        }),
        Fault::new("most cut off", move |scene| {
            let member = scene.number(members.len());
            let others = [1, 2].map(|next| (member + next) % members.len());
            others.iter().for_each(|other| cluster.partition(*other));
            scene.wait(500..2_000);
            others.iter().for_each(|other| cluster.heal(*other));
        }),
        Fault::new("all restarted", move |scene| {
            cluster.kill_all().unwrap();
            if cluster.start_all_again().is_err() {
                scene.note("a member did not catch up");
            }
        }),
        Fault::new("leader moved", move |scene| {
            // The transfer can fail if the follower is lagging.
            let _ = cluster.move_leader(random_follower(scene));
        }),
    ];
    let settled = faults.map(|fault| fault.then(move |scene| wait_for_recovery(cluster, scene)));
    settled.into_iter().chain([lease_revoked(cluster), key_deleted(cluster)]).collect()
}

/// Replaces the leader while it is paused, so that it still acknowledges keep-alives when it resumes.
fn depose(cluster: &EtcdCluster, leader: usize, scene: &mut FaultContext<'_>) {
    let process = cluster.members()[leader].process();
    process.stop().unwrap();
    cluster.partition(leader);
    cluster.wait_for_other_leader(leader).unwrap();
    process.resume().unwrap();
    scene.wait(500..1_000);
    // If it rejoined without a restart, it could revoke live leases, which the backend declares.
    process.kill().unwrap();
    cluster.heal(leader);
    if process.start_again(Data::Kept).is_err() {
        scene.note("a member did not catch up");
    }
}

/// The number of faults between pauses that let leases expire. Each new leader resets all leases to
/// their full TTL, including those of killed workers.
const FAULTS_PER_PAUSE: usize = 5;

static FAULT_COUNT: AtomicUsize = AtomicUsize::new(0);

/// Waits for a leader, and for all members to reach its revision.
///
/// Under load, a previously partitioned leader can lag for as long as clients are writing, because
/// the new leader searches step by step for the point where their logs diverge. The other members
/// still serve requests, so the test continues.
fn wait_for_recovery(cluster: &EtcdCluster, scene: &mut FaultContext<'_>) {
    let members = cluster.members();
    let leader = eventually("a leader", 2 * CATCH_UP_TIMEOUT, || cluster.leader()).unwrap();
    let target = members[leader].revision().unwrap();
    let caught_up = |member: &Etcd| member.revision().is_ok_and(|revision| revision >= target);
    if until("replication to all members", CATCH_UP_TIMEOUT, || Ok(members.iter().all(caught_up)))
        .is_err()
    {
        scene.note("a member did not catch up");
    }
    if FAULT_COUNT.fetch_add(1, Ordering::Relaxed) % FAULTS_PER_PAUSE == FAULTS_PER_PAUSE - 1 {
        scene.wait(4_000..5_000);
    }
}

/// Revokes the lease of a long-held claim, which also deletes the other claims on that lease.
fn lease_revoked(cluster: &EtcdCluster) -> Fault<'_> {
    on_long_claim("lease revoked", cluster, |server, claim| server.revoke(claim.lease).is_ok())
}

/// Deletes the key of a long-held claim.
fn key_deleted(cluster: &EtcdCluster) -> Fault<'_> {
    on_long_claim("key deleted", cluster, |server, claim| server.delete(&claim.key).is_ok())
}

fn on_long_claim<'a>(
    name: &'static str,
    cluster: &'a EtcdCluster,
    act: impl Fn(&Etcd, &EtcdKey) -> bool + Send + 'a,
) -> Fault<'a> {
    Fault::new(name, move |scene| {
        let server = &cluster.members()[scene.number(cluster.members().len())];
        // Skip the fault if the member is paused or down.
        let mut keys = server.keys("").unwrap_or_default();
        keys.retain(|key| key.name().contains("long:"));
        if !keys.is_empty() {
            let claim = &keys[scene.number(keys.len())];
            scene.revoke(|| act(server, claim));
        }
    })
}
