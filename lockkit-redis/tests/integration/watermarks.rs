//! The stored form of watermarks, and their behaviour with replicas and in a cluster.

use conformance_tests::servers::{Cluster, Proxy, Redis};
use lockkit_core::{DistributedLock, Error, EventKind, Key, LockExt};

use crate::helpers::multi_server::wait_for_event;
use crate::helpers::run_daily_job;
use crate::helpers::single_server::*;
use crate::raw_names::listed;

fn name() -> Key {
    Key::new("cut{over}").unwrap()
}

/// Runs a command on the watermark's key, whose name is not UTF-8.
fn on_stored_key(server: &Redis, command: &str, args: &[&str]) -> String {
    let script = format!(
        "return tostring(redis.call('{command}', 'lockkit:\\255watermark:cut%7Bover%7D', unpack(ARGV)))"
    );
    run_command(server, &[&["EVAL", &script, "0"], args].concat()).text()
}

#[tokio::test]
async fn values_beyond_the_precision_of_lua_are_compared_exactly() {
    let server = Redis::start().unwrap();
    let lock = client(&server, "");
    assert_eq!(lock.administer().watermark(&name()).await.unwrap(), 0);
    assert_eq!(crate::helpers::keys(&server), [""; 0]);
    let max = i64::MAX.unsigned_abs();
    let mut highest = 0;
    for value in [9, 10, 9, 1 << 53, (1 << 53) + 1, 1 << 53, max - 1, max, max - 1, 0] {
        lock.administer().raise_watermark(&name(), value).await.unwrap();
        highest = highest.max(value);
        assert_eq!(lock.administer().watermark(&name()).await.unwrap(), highest);
    }
    assert_eq!(on_stored_key(&server, "HGET", &["value"]), max.to_string());
    assert_eq!(on_stored_key(&server, "PTTL", &[]), "-1");
}

#[tokio::test]
async fn an_invalid_value_is_reported_and_kept() {
    let server = Redis::start().unwrap();
    let lock = client(&server, "");
    for value in ["x", "-1", "007", "9223372036854775808"] {
        on_stored_key(&server, "HSET", &["value", value]);
        assert!(
            matches!(lock.administer().watermark(&name()).await, Err(Error::Configuration(_))),
            "{value}"
        );
        assert!(matches!(
            lock.administer().raise_watermark(&name(), 50).await,
            Err(Error::Configuration(_))
        ));
        assert_eq!(on_stored_key(&server, "HGET", &["value"]), value);
    }
}

#[tokio::test]
async fn writes_wait_for_replicas_and_a_replica_is_not_read() {
    let primary = Redis::start().unwrap();
    let replica = Redis::builder().replica_of(&primary).start().unwrap();
    replica.wait_until_replicating(&primary, TEST_TIMEOUT).unwrap();
    let connect = || client(&primary, "wait_replicas=1&wait_timeout=600ms");
    connect().administer().raise_watermark(&name(), 7).await.unwrap();
    assert_eq!(on_stored_key(&replica, "HGET", &["value"]), "7");
    let stale = client(&replica, "");
    for error in [
        stale.administer().watermark(&name()).await.unwrap_err(),
        stale.administer().list_watermarks("").await.unwrap_err(),
    ] {
        assert!(error.to_string().contains("is a replica"), "{error}");
    }

    replica.process().stop().unwrap();
    // The second client finds the value already raised, but still not replicated.
    for _ in 0..2 {
        let error = connect().administer().raise_watermark(&name(), 8).await.unwrap_err();
        assert!(error.to_string().contains("0 of the 1 replicas"), "{error}");
    }
    for _ in 0..2 {
        let error = connect().administer().remove_watermark(&name()).await.unwrap_err();
        assert!(error.to_string().contains("0 of the 1 replicas"), "{error}");
    }
    assert_eq!(crate::helpers::keys(&primary), [""; 0]);
}

#[tokio::test]
async fn a_listing_covers_every_page_of_the_scan() {
    let server = Redis::start().unwrap();
    let fill = "for i = 1, 2500 do
        redis.call('HSET', 'lockkit:\\255watermark:job:' .. i, 'value', 1)
        redis.call('SET', 'lockkit:job:' .. i, 'foreign')
    end";
    run_command(&server, &["EVAL", fill, "0"]);
    let lock = client(&server, "names=raw");
    lock.administer().raise_watermark(&name(), 1).await.unwrap();
    assert_eq!(lock.administer().list_watermarks("job:").await.unwrap().len(), 2500);
    // Each prefix matches one key, on a random one of about five pages. The other pages are empty.
    for number in 2480..2500 {
        let prefix = format!("job:{number}");
        let watermarks = lock.administer().list_watermarks(&prefix).await.unwrap();
        assert_eq!(watermarks, [Key::new(&prefix).unwrap()], "an empty page ended the listing");
        assert_eq!(
            listed(&lock, &prefix).await,
            [prefix.as_str()],
            "an empty page ended the listing"
        );
    }
    assert_eq!(lock.administer().list_watermarks("cut{").await.unwrap(), [name()]);
}

#[tokio::test]
async fn a_listing_fails_while_a_cluster_slot_migrates() {
    let cluster = Cluster::start().unwrap();
    let lock = client_at(&format!("redis+cluster://{}", cluster.hosts()));
    let names: Vec<_> = (10..40).map(|n| Key::new(format!("job:{n}")).unwrap()).collect();
    for name in &names {
        lock.administer().raise_watermark(name, 1).await.unwrap();
    }
    assert_eq!(lock.administer().list_watermarks("").await.unwrap(), names);
    let other_node = (cluster.owner(0).unwrap() + 1) % cluster.nodes().len();
    let migration = cluster.begin_move(0, other_node).unwrap();
    let error = lock.administer().list_watermarks("").await.unwrap_err();
    assert!(error.is_retryable() && error.to_string().contains("is migrating"), "{error}");
    migration.move_keys().unwrap();
    migration.finish().unwrap();
    assert_eq!(lock.administer().list_watermarks("").await.unwrap(), names);
}

#[tokio::test]
async fn a_full_server_accepts_watermarks() {
    let server = Redis::start().unwrap();
    let lock = client(&server, "");
    run_command(&server, &["CONFIG", "SET", "maxmemory", "1"]);
    for value in [1, 2] {
        lock.administer().raise_watermark(&name(), value).await.unwrap();
        assert_eq!(lock.administer().watermark(&name()).await.unwrap(), value);
    }
    for existed in [true, false] {
        assert_eq!(lock.administer().remove_watermark(&name()).await.unwrap(), existed);
    }
}

#[tokio::test]
async fn a_holder_can_use_watermarks_while_new_connections_are_refused() {
    let server = Redis::start().unwrap();
    let proxy = Proxy::start(server.address()).unwrap();
    // Without fencing tokens, a held lock opens only the connection for renewals.
    let lock = client_at(&format!("redis://{}?fences=false&ttl=3s&op_timeout=2s", proxy.address()));
    let mut events = lock.core().events();
    let _guard = must_acquire(&lock, "key".into()).await;
    wait_for_event(&mut events, "a renewal", |kind| matches!(kind, EventKind::Renewed)).await;
    proxy.refuse();
    lock.administer().raise_watermark(&name(), 7).await.unwrap();
    assert_eq!(lock.administer().watermark(&name()).await.unwrap(), 7);
}

#[tokio::test]
async fn a_job_warns_if_the_server_may_forget_its_record() {
    let server = Redis::builder().append_only().max_memory(1 << 30, "volatile-lru");
    let server = server.start().unwrap();
    let job_warnings = async |key: &str, pings: bool| {
        let lock = client(&server, "acknowledge=eviction");
        let warnings = || {
            let all = lock.core().warnings();
            all.iter().filter(|text| text.contains("job")).map(|text| &**text).collect::<String>()
        };
        if pings {
            lock.ping().await.unwrap();
        }
        lock.administer().raise_watermark(&name(), 1).await.unwrap();
        assert_eq!(warnings(), "", "the client has run no job");
        let _ = run_daily_job(&lock, key).await.unwrap();
        warnings()
    };
    assert_eq!(job_warnings("durable", true).await, "");
    run_command(&server, &["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]);
    assert!(job_warnings("evicted", true).await.contains("allkeys-lru"));
    run_command(&server, &["CONFIG", "SET", "appendonly", "no"]);
    assert!(job_warnings("not persisted", false).await.contains("appendonly yes"));
    let replica = Redis::builder().replica_of(&server).start().unwrap();
    replica.wait_until_replicating(&server, TEST_TIMEOUT).unwrap();
    assert!(job_warnings("failover", true).await.contains("wait_replicas"));
}
