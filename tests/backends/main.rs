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
mod tiers;
#[cfg(feature = "zk")]
mod zookeeper;

use std::io::Write;
use std::process::ExitCode;

use conformance_tests::{Simulated, Subject};

use crate::tiers::Portion;

fn main() -> ExitCode {
    let portion = match Portion::from_env() {
        Ok(portion) => portion,
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "error: {error}");
            return ExitCode::from(2);
        }
    };
    let mut subjects = [erase(&[Simulated]), single_stores(), migration::available()].concat();
    subjects.retain(|subject| portion.has_subject(*subject));
    let filter = |subject: &dyn Subject, case: &_| portion.has_case(subject, case);
    conformance_tests::main_with_filter(&subjects, tiers::plan(), &filter)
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
