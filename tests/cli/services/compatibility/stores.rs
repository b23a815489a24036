//! Every store, with each of its layouts and strategies.

use std::time::Duration;

use conformance_tests::servers::{Cluster, Etcd, MariaDb, Postgres, Redis, Sentinels, Zookeeper};

use super::fixture::Feature::{self, Fencing, Permits, Shared, Tickets};
use super::locking::{self, check_counter_reset};
use super::releases::{Release, since};
use super::{attempts, cut_over, jobs, schedules, stored_data, tickets};
use crate::sandbox::Sandbox;

const ALL: &[Feature] = &[Fencing, Shared, Permits, Tickets];

/// A claim that ends with its session or connection cannot be detached.
const NO_TICKETS: &[Feature] = &[Fencing, Shared, Permits];

pub(super) struct Configuration {
    url: String,
    features: &'static [Feature],
}

impl Configuration {
    pub(super) fn new(url: impl Into<String>, features: &'static [Feature]) -> Self {
        Self { url: url.into(), features }
    }
}

fn check<S>(start: impl Fn() -> S, configurations: impl Fn(&S) -> Vec<Configuration>) {
    check_since(since::CLAIMS, start, configurations);
}

/// Checks a store that exists since the format version `format`. `start` returns an empty one.
pub(super) fn check_since<S>(
    format: u32,
    start: impl Fn() -> S,
    configurations: impl Fn(&S) -> Vec<Configuration>,
) {
    for release in Release::since_format(format) {
        let server = start();
        open_data_of(release, &configurations(&server));
    }

    let server = start();
    for Configuration { url, features } in configurations(&server) {
        run_beside_previous_release(&url, features);
    }
}

fn open_data_of(release: &'static Release, configurations: &[Configuration]) {
    // A failed test then shows which release it had reached.
    println!("opening the data of {release:?}");

    // The configurations share a server, so the release writes to all of them first.
    let mut checks = Vec::new();
    for Configuration { url, features } in configurations {
        checks.extend(stored_data::write(release, url, features));
    }
    checks.into_iter().for_each(|check| check());
}

fn run_beside_previous_release(url: &str, features: &[Feature]) {
    locking::check(url, features);
    jobs::check(url);
    cut_over::check(url, features);
    if features.contains(&Tickets) {
        tickets::check(url, features);
    }
    schedules::check(url);
    attempts::check(url);
}

fn redis_layouts(url: &str) -> Vec<Configuration> {
    let variants = |layout| {
        let url = format!("{url}?layout={layout}");
        [
            Configuration::new(&url, ALL),
            Configuration::new(format!("{url}&fair=true"), ALL),
            Configuration::new(format!("{url}&fences=false"), &[Shared, Permits, Tickets]),
        ]
    };
    ["string", "hash"].into_iter().flat_map(variants).collect()
}

fn table_strategies(url: &str) -> Vec<Configuration> {
    vec![
        Configuration::new(format!("{url}?strategy=table"), ALL),
        Configuration::new(format!("{url}?strategy=version"), &[Fencing, Tickets]),
    ]
}

#[test]
#[ignore = "full tier: compatibility"]
fn redis() {
    let start = || Redis::start().unwrap();
    check(start, |server| redis_layouts(&format!("redis://{}", server.address())));
}

/// Since format version 6, a claim on such a server also has an expiry record.
#[test]
#[ignore = "full tier: compatibility"]
fn redis_that_evicts() {
    const MAX_MEMORY: u64 = 1 << 30;
    let start = || Redis::builder().max_memory(MAX_MEMORY, "volatile-lru").start().unwrap();
    let server = start();
    let url = format!("redis://{}", server.address());
    open_data_of(Release::previous(), &redis_layouts(&url));

    let server = start();
    for layout in ["string", "hash"] {
        let url = format!("redis://{}?layout={layout}", server.address());
        run_beside_previous_release(&url, NO_TICKETS);
        tickets::check_record_outlasts_release(&url);
    }
}

#[test]
#[ignore = "full tier: compatibility"]
fn redis_sentinel() {
    let start = || Sentinels::builder().down_after(Duration::from_secs(30)).start().unwrap();
    check(start, |group| {
        redis_layouts(&format!("redis+sentinel://{}/{}", group.hosts(), group.name()))
    });
}

#[test]
#[ignore = "full tier: compatibility"]
fn redis_cluster() {
    let start = || Cluster::start().unwrap();
    check(start, |cluster| redis_layouts(&format!("redis+cluster://{}", cluster.hosts())));
}

#[test]
#[ignore = "full tier: compatibility"]
fn redlock() {
    let start = || [(); 3].map(|()| Redis::start().unwrap());
    check(start, |servers| {
        let hosts: Vec<_> = servers.iter().map(|server| server.address().to_string()).collect();
        vec![Configuration::new(format!("redlock://{}", hosts.join(",")), &[Shared, Tickets])]
    });
}

#[test]
#[ignore = "full tier: compatibility"]
fn etcd() {
    let start = || Etcd::start().unwrap();
    check(start, |server| vec![Configuration::new(format!("etcd://{}", server.address()), ALL)]);
}

#[test]
#[ignore = "full tier: compatibility"]
fn zookeeper() {
    let start = || Zookeeper::start().unwrap();
    check(start, |server| {
        let url = |layout| format!("zk://{}?layout={layout}", server.address());
        vec![Configuration::new(url("lock"), NO_TICKETS), Configuration::new(url("rw"), NO_TICKETS)]
    });
}

#[test]
#[ignore = "full tier: compatibility"]
fn postgres() {
    let start = || Postgres::start().unwrap();
    check(start, |server| {
        let url = server.url();
        let mut configurations = table_strategies(&url);
        configurations.extend([
            Configuration::new(format!("{url}?durability=relaxed"), ALL),
            Configuration::new(format!("{url}?strategy=for-update"), NO_TICKETS),
            Configuration::new(format!("{url}?strategy=advisory"), &[Fencing, Shared]),
        ]);
        configurations
    });
}

#[test]
#[ignore = "full tier: compatibility"]
fn postgres_counter_reset() {
    let server = Postgres::start().unwrap();
    for (strategy, reset) in [
        ("table", "ALTER SEQUENCE lockkit_claims_fence RESTART"),
        ("version", "UPDATE lockkit_versions SET version = 1"),
        ("for-update", "ALTER SEQUENCE lockkit_rows_fence RESTART"),
        ("advisory", "ALTER SEQUENCE lockkit_rows_fence RESTART"),
    ] {
        let url = format!("{}?strategy={strategy}", server.url());
        check_counter_reset(&url, || drop(server.sql(reset).unwrap()));
    }
}

#[test]
#[ignore = "full tier: compatibility"]
fn mariadb_counter_reset() {
    let server = MariaDb::start().unwrap();
    for (strategy, reset) in [
        ("table", "UPDATE test.lockkit_claims SET fence = 1"),
        ("version", "UPDATE test.lockkit_versions SET version = 1"),
        ("for-update", "TRUNCATE test.lockkit_rows"),
        ("advisory", "TRUNCATE test.lockkit_rows"),
    ] {
        let url = format!("{}?strategy={strategy}", server.url());
        check_counter_reset(&url, || drop(server.sql(reset).unwrap()));
    }
}

#[test]
#[ignore = "full tier: compatibility"]
fn mariadb() {
    let start = || MariaDb::start().unwrap();
    check(start, |server| {
        let url = server.url();
        let mut configurations = table_strategies(&url);
        configurations.extend([
            Configuration::new(format!("{url}?strategy=for-update"), NO_TICKETS),
            Configuration::new(format!("{url}?strategy=advisory"), &[Fencing]),
        ]);
        configurations
    });
}

#[test]
#[ignore = "full tier: compatibility"]
fn sqlite() {
    check(Sandbox::new, |sandbox| table_strategies(&sandbox.url()));
}
