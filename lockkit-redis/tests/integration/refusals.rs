//! Deployments that admit two holders without any failure.

use std::time::Duration;

use conformance_tests::servers::{Nodes, Redis, Sentinels};
use lockkit_core::{DistributedLock, Error, Key, LockExt};
use lockkit_redis::RedisLock;

use crate::helpers::single_server::*;

async fn assert_refused(lock: &RedisLock, check: &str) {
    let error = lock.acquire(long_lived("refused")).await.unwrap_err();
    assert!(matches!(error, Error::Configuration(_)), "{error}");
    assert!(error.to_string().contains(&format!("`acknowledge={check}`")), "{error}");
}

async fn assert_works(lock: &RedisLock) {
    must_acquire(lock, long_lived("works")).await.release().await.unwrap();
}

fn key_count(server: &Redis) -> Option<i64> {
    run_command(server, &["DBSIZE"]).number()
}

#[tokio::test]
async fn a_writable_replica_is_refused_unless_acknowledged() {
    let primary = Redis::start().unwrap();
    let replica = Redis::builder().replica_of(&primary).set("replica-read-only", "no");
    let replica = replica.start().unwrap();
    replica.wait_until_replicating(&primary, TEST_TIMEOUT).unwrap();

    let lock = client(&replica, "");
    lock.ping().await.unwrap();
    assert_refused(&lock, "replica").await;
    let recorded = lock.administer().raise_watermark(&Key::new("job").unwrap(), 1).await;
    assert!(matches!(recorded, Err(Error::Configuration(_))), "{recorded:?}");
    assert_eq!(key_count(&replica), Some(0));

    assert_works(&client(&replica, "acknowledge=replica")).await;
    assert_works(&client(&primary, "")).await;
}

#[tokio::test]
async fn only_a_policy_that_evicts_any_key_is_refused() {
    let server = Redis::start().unwrap();
    for (limit, policy) in [("0", "allkeys-lru"), ("1gb", "noeviction"), ("1gb", "volatile-lru")] {
        run_command(&server, &["CONFIG", "SET", "maxmemory", limit]);
        run_command(&server, &["CONFIG", "SET", "maxmemory-policy", policy]);
        assert_works(&client(&server, "")).await;
    }

    run_command(&server, &["CONFIG", "SET", "maxmemory-policy", "allkeys-lfu"]);
    assert_refused(&client(&server, ""), "eviction").await;
    assert_works(&client(&server, "acknowledge=eviction")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_costs_no_held_lock_and_ends_with_its_cause() {
    let server = Redis::builder().max_memory(1 << 30, "noeviction").start().unwrap();
    let lock = client(&server, "");
    let guard = must_acquire(&lock, long_lived("held")).await;
    run_command(&server, &["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]);
    run_command(&server, &["CLIENT", "KILL", "TYPE", "normal"]);

    assert_refused(&lock, "eviction").await;
    guard.extend().await.unwrap();
    lock.administer().raise_watermark(&Key::new("job").unwrap(), 1).await.unwrap();
    guard.release().await.unwrap();

    run_command(&server, &["CONFIG", "SET", "maxmemory-policy", "noeviction"]);
    let recovery = async {
        while lock.try_acquire("key").await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, recovery).await.expect("the refusal did not end");
}

#[tokio::test]
async fn redlock_is_refused_if_a_majority_evicts() {
    let nodes = Nodes::start_as(3, &Redis::builder().max_memory(1 << 30, "noeviction")).unwrap();
    let url = format!("redlock://{}", nodes.hosts());
    run_command(&nodes[0], &["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]);
    assert_works(&client_at(&url)).await;
    assert_eq!(key_count(&nodes[0]), Some(0));

    run_command(&nodes[1], &["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]);
    assert_refused(&client_at(&url), "eviction").await;
}

#[tokio::test]
async fn two_primaries_are_refused_but_a_host_that_does_not_respond_is_no_evidence() {
    let group = Sentinels::builder().down_after(TEST_TIMEOUT).start().unwrap();
    let other = Redis::start().unwrap();
    let line = format!("{} 127.0.0.1 {} 1", group.name(), other.port());
    let unrelated = Redis::builder().arg("--sentinel").set("sentinel monitor", line);
    let unrelated = unrelated.start_new().unwrap();
    let url =
        format!("redis+sentinel://{},{}/{}", group.hosts(), unrelated.address(), group.name());

    assert_refused(&client_at(&url), "separate-stores").await;
    assert_eq!([&other, group.primary().unwrap()].map(key_count), [Some(0); 2]);
    assert_works(&client_at(&format!("{url}?acknowledge=separate-stores"))).await;

    unrelated.process().stop().unwrap();
    assert_works(&client_at(&url)).await;
}
