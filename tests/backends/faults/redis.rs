//! Faults for Redis. The servers keep claims only in memory, so a restart loses them. The grace period
//! must then keep other clients out.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use conformance_tests::histories::{Fault, FaultContext};
use conformance_tests::servers::{
    Cluster, Data, Nodes, Process, Redis, Sentinels, Started, eventually,
};

use super::{killed, stopped};

/// If the Sentinels name different primaries for this long, a client can stay with the old one until the
/// grace period of the new one ends.
const LONG_DISAGREEMENT: Duration = Duration::from_secs(1);

/// The time within which an active client follows a failover. Until it does, the old primary grants it
/// claims that the new one lacks.
const FOLLOW_TIME: Duration = Duration::from_secs(1);

const FAILOVER_TIMEOUT: Duration = Duration::from_secs(40);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) fn standalone<'a>(started: &'a Started, _: &str) -> Vec<Fault<'a>> {
    let server = started.servers::<Redis>().unwrap();
    let flushed = Fault::new("claims deleted", move |scene| {
        scene.revoke(|| server.command(&["FLUSHALL"]).is_ok());
    });
    with_process_faults(move |_| server.process(), vec![flushed, demoted(move |_| server)])
}

pub(crate) fn redlock<'a>(started: &'a Started, _: &str) -> Vec<Fault<'a>> {
    let nodes = started.servers::<Nodes>().unwrap();
    let majority_killed = Fault::new("majority killed", move |scene| {
        let first = scene.number(nodes.len());
        let majority = (0..=nodes.len() / 2).map(|n| nodes[(first + n) % nodes.len()].process());
        for server in majority.clone() {
            server.kill().unwrap();
        }
        majority.for_each(|server| server.start_again(Data::Kept).unwrap());
    });
    with_process_faults(
        move |random| nodes[random % nodes.len()].process(),
        vec![demoted(move |random| &nodes[random % nodes.len()]), majority_killed.losing_claims()],
    )
}

pub(crate) fn cluster<'a>(started: &'a Started, _: &str) -> Vec<Fault<'a>> {
    let cluster = started.servers::<Cluster>().unwrap();
    let nodes = cluster.nodes();
    let kill_connections = kill_connections(move |random| &nodes[random % nodes.len()]);
    let faults = with_process_faults(
        move |random| nodes[random % nodes.len()].process(),
        vec![kill_connections],
    );
    let settle = |fault: Fault<'a>| fault.then(|_| cluster.wait_until_settled().unwrap());
    faults.into_iter().map(settle).collect()
}

pub(crate) fn sentinels<'a>(started: &'a Started, _: &str) -> Vec<Fault<'a>> {
    let group = started.servers::<Sentinels>().unwrap();
    let settle = move |scene: &mut FaultContext<'_>| {
        if group.wait_until_settled().is_err() {
            scene.note("sentinels did not agree");
        }
    };
    let failover = Fault::new("failover", move |scene| {
        scene.split_brain(|scene| {
            let mut disagreement = Duration::ZERO;
            scene.lose_claims(|scene| {
                disagreement = replace_running_primary(group, scene);
                std::thread::sleep(FOLLOW_TIME);
            });
            settle(scene);
            disagreement >= LONG_DISAGREEMENT
        });
    });
    let lagging = Fault::new("lagging replica promoted", move |scene| {
        promote_lagging_replica(group, scene);
        settle(scene);
    });
    let restarted = Fault::new("primary killed", move |scene| {
        let primary = group.primary().unwrap().process();
        primary.kill().unwrap();
        scene.wait(0..500);
        primary.start_again(Data::Kept).unwrap();
    });
    let stopped = stopped("primary stopped", |_| group.primary().unwrap().process());
    let kill_connections = kill_connections(|_| group.primary().unwrap());
    vec![
        failover,
        lagging,
        restarted.losing_claims().then(settle),
        stopped.blocking_renewals(),
        kill_connections,
    ]
}

/// Forces a failover. Returns for how long the Sentinels named different primaries.
fn replace_running_primary(group: &Sentinels, scene: &mut FaultContext<'_>) -> Duration {
    let primary_of = |sentinel: &Redis| {
        let address = sentinel.command(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", group.name()]);
        address.map(|address| address.texts()).ok()
    };
    std::thread::scope(|scope| {
        let failover = scope.spawn(|| group.begin_failover());
        let mut disagreement = Duration::ZERO;
        while !failover.is_finished() {
            let start = Instant::now();
            let mut primaries: Vec<_> = group.sentinels().iter().map(primary_of).collect();
            primaries.dedup();
            std::thread::sleep(POLL_INTERVAL);
            if primaries.len() > 1 {
                disagreement += start.elapsed();
            }
        }
        // Sentinel rejects a failover shortly after the previous attempt.
        if failover.join().unwrap().is_err() {
            scene.note("no failover");
        }
        disagreement
    })
}

/// The primary crashes after its replica has missed every write for one TTL.
fn promote_lagging_replica(group: &Sentinels, scene: &mut FaultContext<'_>) {
    let old = group.primary().unwrap();
    let replica = group.servers().iter().find(|server| server.port() != old.port()).unwrap();
    replica.process().stop().unwrap();
    // Otherwise the kernel would buffer the writes for the replica.
    old.command(&["CLIENT", "KILL", "TYPE", "replica"]).unwrap();
    std::thread::sleep(scene.ttl());
    scene.lose_claims(|_| {
        old.process().kill().unwrap();
        replica.process().resume().unwrap();
        // The replica is eligible once it has responded to the Sentinel again.
        eventually("a forced failover", FAILOVER_TIMEOUT, || {
            group.sentinels()[0].command(&["SENTINEL", "FAILOVER", group.name()])
        })
        .unwrap();
        group.wait_for_other_primary(old.port()).unwrap();
    });
    old.process().start_again(Data::Kept).unwrap();
}

/// A primary becomes a read-only or writable replica for a while, and keeps its data.
fn demoted<'a>(server: impl Fn(usize) -> &'a Redis + Send + 'a) -> Fault<'a> {
    Fault::new("primary demoted", move |scene| {
        let server = server(scene.number(usize::MAX));
        let unresponsive = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = unresponsive.local_addr().unwrap().port().to_string();
        let read_only = ["yes", "no"][scene.number(2)];
        server.command(&["CONFIG", "SET", "replica-read-only", read_only]).unwrap();
        server.command(&["REPLICAOF", "127.0.0.1", &port]).unwrap();
        scene.wait(500..2_000);
        server.command(&["REPLICAOF", "NO", "ONE"]).unwrap();
    })
    .blocking_renewals()
}

/// Makes a server close all client connections, for topologies in which clients would bypass a
/// proxy.
fn kill_connections<'a>(server: impl Fn(usize) -> &'a Redis + Send + 'a) -> Fault<'a> {
    Fault::new("connections ended", move |scene| {
        let server = server(scene.number(usize::MAX));
        for kind in ["normal", "pubsub"] {
            server.command(&["CLIENT", "KILL", "TYPE", kind]).unwrap();
        }
    })
}

fn with_process_faults<'a>(
    server: impl Fn(usize) -> &'a Process + Copy + Send + 'a,
    mut faults: Vec<Fault<'a>>,
) -> Vec<Fault<'a>> {
    faults.extend([
        killed("server killed", server).losing_claims(),
        stopped("server stopped", server).blocking_renewals(),
    ]);
    faults
}
