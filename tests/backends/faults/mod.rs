//! Server faults for the chaos tests. Each fault lasts until the servers have recovered.

#![allow(clippy::unwrap_used, reason = "a failure to inject a fault must fail the run")]

pub(crate) mod etcd;
#[cfg(feature = "k8s")]
pub(crate) mod kubernetes;
pub(crate) mod redis;
pub(crate) mod sql;
pub(crate) mod sql_deployment;
pub(crate) mod zookeeper;

use conformance_tests::histories::{Fault, FaultContext};
use conformance_tests::servers::{Data, Process, Started};

/// Builds the faults for a deployment. The string is the lock table's name, for SQL backends.
pub(crate) type Faults = for<'a> fn(&'a Started, &str) -> Vec<Fault<'a>>;

/// Kills a server and restarts it with its data. `server` picks the target from a random number.
fn killed<'a>(name: &'static str, server: impl Fn(usize) -> &'a Process + Send + 'a) -> Fault<'a> {
    Fault::new(name, move |scene| kill_and_restart(server(scene.number(usize::MAX)), scene))
}

fn kill_and_restart(server: &Process, scene: &mut FaultContext<'_>) {
    server.kill().unwrap();
    scene.wait(0..500);
    server.start_again(Data::Kept).unwrap();
}

/// Pauses a server for less than a TTL. `server` picks the target from a random number.
fn stopped<'a>(name: &'static str, server: impl Fn(usize) -> &'a Process + Send + 'a) -> Fault<'a> {
    Fault::new(name, move |scene| pause(server(scene.number(usize::MAX)), scene))
}

fn pause(server: &Process, scene: &mut FaultContext<'_>) {
    server.stop().unwrap();
    scene.wait(500..2_000);
    server.resume().unwrap();
}
