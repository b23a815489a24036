//! Faults for a ZooKeeper ensemble.
//!
//! Members back off between election messages, so one that misses an election may not rejoin within
//! the timeout. The other members still serve requests, so the test continues.

use std::time::Duration;

use conformance_tests::histories::{Fault, FaultContext};
use conformance_tests::servers::{Started, ZookeeperEnsemble, eventually};

use super::{killed, stopped};

/// Almost always enough for the ensemble to recover from a fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn ensemble<'a>(started: &'a Started, _: &str) -> Vec<Fault<'a>> {
    let ensemble = started.servers::<ZookeeperEnsemble>().unwrap();
    let members = ensemble.members();
    let leader =
        move || eventually("a leader", 4 * RECOVERY_TIMEOUT, || ensemble.leader()).unwrap();
    let partition = move |scene: &mut FaultContext<'_>, member| {
        ensemble.partition(member);
        scene.wait(500..3_000);
        ensemble.heal(member);
    };
    let faults = [
        killed("leader killed", move |_| members[leader()].process()),
        stopped("member stopped", move |random| members[random % members.len()].process()),
        Fault::new("leader cut off", move |scene| partition(scene, leader())),
        Fault::new("leader deposed", move |scene| {
            let old = leader();
            ensemble.depose(old);
            // Long enough for the new leader to expire the sessions that stay with the old one.
            scene.wait(3_500..5_000);
            ensemble.heal(old);
        }),
        Fault::new("follower cut off", move |scene| {
            let follower = (leader() + 1 + scene.number(members.len() - 1)) % members.len();
            partition(scene, follower);
        }),
        Fault::new("all restarted", move |scene| {
            ensemble.kill_all().unwrap();
            if ensemble.start_all_again().is_err() {
                scene.note("a member did not catch up");
            }
        }),
    ];
    let settle = |scene: &mut FaultContext<'_>| {
        if ensemble.settles_within(RECOVERY_TIMEOUT).is_err() {
            scene.note("a member did not catch up");
        }
    };
    let settled = faults.map(|fault| fault.then(settle));
    settled.into_iter().chain([session_expired(ensemble)]).collect()
}

/// Expires the session of a long-held claim, which also deletes the session's other claims.
fn session_expired(ensemble: &ZookeeperEnsemble) -> Fault<'_> {
    Fault::new("session expired", |scene| {
        let server = &ensemble.members()[scene.number(ensemble.members().len())];
        // Skip the fault if the member is not serving requests.
        let mut sessions = server.ephemerals().unwrap_or_default();
        sessions.retain(|(_, nodes)| nodes.iter().any(|node| node.contains("long:")));
        if !sessions.is_empty() {
            let (session, _) = sessions[scene.number(sessions.len())];
            scene.revoke(|| server.expire(session).is_ok());
        }
    })
}
