//! Every store, with each of its layouts and strategies.

use std::time::Duration;

use conformance_tests::servers::{Cluster, Etcd, MariaDb, Postgres, Redis, Sentinels, Zookeeper};

use super::fixture::Feature::{self, Fencing, Permits, Shared, Tickets};
use super::fixture::Version::Released;
use super::fixture::{DIRECTIONS, Fixture, assert_ordered, released_format};
use super::locking::{self, check_counter_reset};
use super::{attempts, cut_over, jobs, schedules, tickets};
use crate::sandbox::Sandbox;

const ALL: &[Feature] = &[Fencing, Shared, Permits, Tickets];

/// A claim that ends with its session or connection cannot be detached.
const NO_TICKETS: &[Feature] = &[Fencing, Shared, Permits];

/// Checks everything that the release can store at `url`.
fn check(url: &str, features: &[Feature]) {
    locking::check(url, features);
    if released_format() >= 2 {
        jobs::check(url);
        cut_over::check(url, features);
        if features.contains(&Tickets) {
            tickets::check(url, features);
        }
    }
    if released_format() >= 3 {
        schedules::check(url);
    }
    if released_format() >= 4 {
        attempts::check(url);
    }
}

fn check_redis_layouts(url: &str) {
    for layout in ["string", "hash"] {
        check(&format!("{url}?layout={layout}"), ALL);
        check(&format!("{url}?layout={layout}&fair=true"), ALL);
        check(&format!("{url}?layout={layout}&fences=false"), &[Shared, Permits, Tickets]);
    }
}

fn check_table_strategies(url: &str) {
    check(&format!("{url}?strategy=table"), ALL);
    check(&format!("{url}?strategy=version"), &[Fencing, Tickets]);
}

#[test]
#[ignore = "full tier: compatibility"]
fn redis() {
    let server = Redis::start().unwrap();
    check_redis_layouts(&format!("redis://{}", server.address()));
}

#[test]
#[ignore = "full tier: compatibility"]
fn redis_sentinel() {
    let group = Sentinels::builder().down_after(Duration::from_secs(30)).start().unwrap();
    check_redis_layouts(&format!("redis+sentinel://{}/{}", group.hosts(), group.name()));
}

#[test]
#[ignore = "full tier: compatibility"]
fn redis_cluster() {
    let cluster = Cluster::start().unwrap();
    check_redis_layouts(&format!("redis+cluster://{}", cluster.hosts()));
}

#[test]
#[ignore = "full tier: compatibility"]
fn redlock() {
    let servers: Vec<_> = (0..3).map(|_| Redis::start().unwrap()).collect();
    let hosts: Vec<_> = servers.iter().map(|server| server.address().to_string()).collect();
    check(&format!("redlock://{}", hosts.join(",")), &[Shared, Tickets]);
}

#[test]
#[ignore = "full tier: compatibility"]
fn etcd() {
    let server = Etcd::start().unwrap();
    check(&format!("etcd://{}", server.address()), ALL);
}

#[test]
#[ignore = "full tier: compatibility"]
fn zookeeper() {
    let server = Zookeeper::start().unwrap();
    for layout in ["lock", "rw"] {
        check(&format!("zk://{}?layout={layout}", server.address()), NO_TICKETS);
    }
}

#[cfg(feature = "k8s")]
#[test]
#[ignore = "full tier: compatibility"]
fn kubernetes() {
    let url = crate::services::kubernetes::new_url();
    if released_format() < 3 {
        // A release without the backend must not lock anywhere else instead.
        let output = Fixture::new(Some(&url)).run(Released, "run key -- echo ran");
        assert!(output.code != Some(0) && output.stdout.is_empty(), "{output:?}");
        return;
    }
    check(&url, &[Fencing, Tickets]);
    // Raw names cannot contain the characters that the other checks use.
    let url = format!("{url}&names=raw");
    for (first, second) in DIRECTIONS {
        let store = Fixture::new(Some(&url));
        let holder = store.hold(first, "leader");
        store.assert_busy(second, "leader");
        let tokens = [holder.release(), store.hold(second, "leader").release()];
        assert_ordered(&url, first, &[Fencing], &tokens);
    }
}

#[test]
#[ignore = "full tier: compatibility"]
fn postgres() {
    let server = Postgres::start().unwrap();
    let url = server.url();
    check_table_strategies(&url);
    check(&format!("{url}?durability=relaxed"), ALL);
    check(&format!("{url}?strategy=for-update"), NO_TICKETS);
    check(&format!("{url}?strategy=advisory"), &[Fencing, Shared]);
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
    let server = MariaDb::start().unwrap();
    let url = server.url();
    check_table_strategies(&url);
    check(&format!("{url}?strategy=for-update"), NO_TICKETS);
    check(&format!("{url}?strategy=advisory"), &[Fencing]);
}

#[test]
#[ignore = "full tier: compatibility"]
fn sqlite() {
    let sandbox = Sandbox::new();
    check_table_strategies(&sandbox.url());
}
