//! The deployment checks, which `ping` emits as warnings and `servers` reports to `doctor`.

use conformance_tests::eventually;
use conformance_tests::servers::{Cluster, Nodes, Redis, Sentinels};
use lockkit_core::{DistributedLock, LockExt};

use crate::helpers::single_server::*;

/// Returns the warnings of a new client, and checks that its diagnostics contain each of them.
async fn warnings(url: &str) -> String {
    let lock = client_at(&format!("{url}?op_timeout=9s&ttl=60s"));
    lock.ping().await.unwrap();
    let servers = lock.administer().servers().await.unwrap();
    let reported: Vec<_> = servers.iter().flat_map(lockkit_core::Server::warnings).collect();
    let warnings = lock.core().warnings();
    for warning in &warnings {
        assert!(
            reported.iter().any(|each| warning.contains(&each.text())),
            "{warning}: {reported:?}"
        );
    }
    warnings.join("\n")
}

#[tokio::test]
async fn diagnostics_contain_the_warnings_about_settings() {
    let evicting = Redis::builder().max_memory(1 << 30, "allkeys-lru");
    let nodes = Nodes::start_as(3, &evicting).unwrap();
    let replica = Redis::builder().replica_of(&nodes[0]).start().unwrap();
    replica.wait_until_replicating(&nodes[0], TEST_TIMEOUT).unwrap();
    for (url, needs_persistence) in [
        (format!("redis://{}", nodes[0].address()), false),
        (format!("redlock://{}", nodes.hosts()), true),
    ] {
        let text = warnings(&url).await;
        assert!(text.contains("allkeys-lru") && text.contains("asynchronous"), "{text}");
        assert_eq!(text.contains("appendonly"), needs_persistence, "{text}");
    }
}

#[tokio::test]
async fn seeds_of_separate_clusters_cause_a_warning() {
    let node = Redis::builder().set("cluster-enabled", "yes");
    let other = node.start().unwrap();
    let unused = node.start().unwrap();
    run_command(&other, &["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    let cluster = Cluster::start().unwrap();
    let is_up = || run_command(&other, &["CLUSTER", "INFO"]).text().contains("cluster_state:ok");
    eventually(TEST_TIMEOUT, "the second cluster is up", is_up).await;
    // A node that knows no slots, such as one that was removed, cannot store locks.
    let url = format!("redis+cluster://{},{}", cluster.hosts(), unused.address());
    assert_eq!(warnings(&url).await, "");
    let text = warnings(&format!("{url},{}", other.address())).await;
    assert!(text.contains("separate clusters"), "no warning: {text}");
    assert!(text.contains(&other.address().to_string()), "{text}");
}

#[tokio::test]
async fn sentinels_of_unrelated_primaries_cause_a_warning() {
    let group = Sentinels::builder().down_after(TEST_TIMEOUT).start().unwrap();
    let monitor = |primary: &Redis| {
        let line = format!("{} 127.0.0.1 {} 1", group.name(), primary.port());
        Redis::builder().arg("--sentinel").set("sentinel monitor", line).start().unwrap()
    };
    let hosts = group.hosts();
    let name = group.name();
    let other = Redis::start().unwrap();
    let unrelated = monitor(&other);
    let text = warnings(&format!("redis+sentinel://{hosts},{}/{name}", unrelated.address())).await;
    assert!(text.contains("unrelated primaries"), "no warning: {text}");
    assert!(text.contains(&unrelated.address().to_string()), "{text}");

    // Sentinels of one group also name different primaries while some have missed a failover.
    let ahead = monitor(&group.servers()[1]);
    let lock = client_at(&format!("redis+sentinel://{hosts},{}/{name}", ahead.address()));
    // This fails if the client selects the replica, which has not really been promoted.
    let _ = lock.ping().await;
    let warnings = lock.core().warnings();
    assert!(!warnings.iter().any(|text| text.contains("unrelated")), "{warnings:?}");
}
