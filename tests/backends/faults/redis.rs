//! Faults for Redis. The servers keep claims only in memory, so a restart loses them, as the
//! backend's capabilities declare.

use std::net::TcpListener;

use conformance_tests::histories::{Fault, Scene};
use conformance_tests::servers::{Cluster, Data, Nodes, Process, Redis, Sentinels, Started};

use super::{killed, stopped};

pub(crate) fn standalone<'a>(started: &'a Started, _: &str) -> Vec<Fault<'a>> {
    let server = started.servers::<Redis>().unwrap();
    let flushed = Fault::new("claims deleted", move |scene| {
        scene.take_away(|| server.command(&["FLUSHALL"]).is_ok());
    });
    with_process_faults(move |_| server.process(), vec![flushed, demoted(move |_| server)])
}

pub(crate) fn redlock<'a>(started: &'a Started, _: &str) -> Vec<Fault<'a>> {
    let nodes = started.servers::<Nodes>().unwrap();
    with_process_faults(
        move |random| nodes[random % nodes.len()].process(),
        vec![demoted(move |random| &nodes[random % nodes.len()])],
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
    let settle = move |scene: &mut Scene<'_>| {
        if group.wait_until_settled().is_err() {
            scene.note("sentinels did not agree");
        }
    };
    let failover = Fault::new("failover", move |scene| {
        // Sentinel rejects a failover shortly after the previous attempt.
        if group.failover().is_err() {
            scene.note("no failover");
        }
    });
    let restarted = Fault::new("primary killed", move |scene| {
        let primary = group.primary().unwrap().process();
        primary.kill().unwrap();
        scene.wait(0..500);
        primary.start_again(Data::Kept).unwrap();
    });
    let stopped = stopped("primary stopped", |_| group.primary().unwrap().process());
    let failover = failover.then(settle).dividing_the_store();
    let kill_connections = kill_connections(|_| group.primary().unwrap());
    vec![
        failover.ending_claims(),
        restarted.then(settle).ending_claims(),
        stopped,
        kill_connections,
    ]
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
        killed("server killed", server).ending_claims(),
        stopped("server stopped", server),
    ]);
    faults
}
