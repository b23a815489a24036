//! The shared suite on every backend whose feature is enabled. See `docs/internals/testing.md`.

// The shared helpers are only all used when every backend is compiled in.
#![cfg_attr(
    not(all(feature = "redis", feature = "etcd", feature = "zk", feature = "postgres")),
    allow(dead_code)
)]

#[cfg(feature = "etcd")]
mod etcd;
mod faults;
#[cfg(feature = "k8s")]
mod kubernetes;
mod leftovers;
mod memory;
mod migration;
#[cfg(any(feature = "postgres", feature = "mysql"))]
mod pinned;
#[cfg(feature = "redis")]
mod redis;
#[cfg(any(feature = "postgres", feature = "mysql"))]
mod sql;
#[cfg(feature = "sqlite")]
mod sqlite;
#[cfg(feature = "zk")]
mod zookeeper;

use std::process::ExitCode;

use conformance_tests::{Plan, Simulated, Subject};

/// What runs outside the full tier, in addition to the safety cases on every configuration.
const PLAN: Plan<'_> = Plan {
    all_cases: &["simulated"],
    store_cases: &[
        "memory",
        "sqlite",
        "migration-memory",
        "redis",
        "etcd",
        "zookeeper",
        "kubernetes",
        "postgres",
        "mariadb",
    ],
    chaos: &["sqlite", "redis", "etcd-cluster", "zookeeper-ensemble", "postgres", "mariadb"],
};

fn main() -> ExitCode {
    let subjects = [erase(&[Simulated]), single_stores(), migration::available()];
    conformance_tests::main_with_plan(&subjects.concat(), PLAN)
}

fn single_stores() -> Vec<&'static dyn Subject> {
    let subjects = [
        erase(&memory::ALL),
        #[cfg(feature = "sqlite")]
        erase(&sqlite::ALL),
        #[cfg(feature = "redis")]
        erase(&redis::ALL),
        #[cfg(feature = "etcd")]
        erase(&etcd::ALL),
        #[cfg(feature = "zk")]
        erase(&zookeeper::ALL),
        #[cfg(feature = "k8s")]
        erase(&[kubernetes::KubernetesBackend]),
        #[cfg(any(feature = "postgres", feature = "mysql"))]
        erase(&pinned::ALL),
        #[cfg(any(feature = "postgres", feature = "mysql"))]
        erase(&sql::ALL),
    ];
    subjects.concat()
}

fn erase(subjects: &[impl Subject]) -> Vec<&dyn Subject> {
    subjects.iter().map(|subject| subject as &dyn Subject).collect()
}
