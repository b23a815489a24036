//! Replicas that are promoted without the last grants.

use conformance_tests::eventually;
use conformance_tests::servers::{Cluster, Redis, Sentinels};

use super::*;
use crate::helpers::single_server::{client, client_at, run_command};

/// Keeps `replica` from receiving the next writes of `primary`, until it is resumed.
fn stall(primary: &Redis, replica: &Redis) {
    let mut connection = primary.connect().unwrap();
    connection.call(&["PUBLISH", "flush", ""]).unwrap();
    connection.call(&["WAIT", "1", "5000"]).unwrap();
    replica.process().stop().unwrap();
    run_command(primary, &["CLIENT", "KILL", "TYPE", "replica"]);
}

/// Waits until `primary` has the record of its incarnation, which a client writes in the background.
async fn wait_for_record(primary: &Redis) {
    let exists = || !run_command(primary, &["KEYS", "lockkit:?servers*"]).members().is_empty();
    eventually(TEST_TIMEOUT, "the server is recorded", exists).await;
}

/// The old primary is paused in the second case, so that no connection ends.
#[tokio::test(flavor = "multi_thread")]
async fn sentinel_grants_a_lost_key_only_after_its_holder_knows() {
    for crashes in [true, false] {
        let group = Sentinels::start().unwrap();
        let url = format!("redis+sentinel://{}/{}", group.hosts(), group.name());
        let [primary, replica] = group.servers() else { panic!("not one replica") };
        let lock = client_at(&url);
        hold(&lock, "other").await.release().await.unwrap();
        wait_for_record(primary).await;

        stall(primary, replica);
        let holder = hold(&lock, "key").await;
        if crashes {
            primary.process().kill().unwrap();
        } else {
            primary.process().stop().unwrap();
        }
        replica.process().resume().unwrap();
        group.wait_for_other_primary(primary.port()).unwrap();

        let patient = client_at(&format!("{url}?{LONG_PERIOD}"));
        assert!(grace_error(&patient, "key").await.is_some());
        assert_granted_after_loss(&holder, &client_at(&url)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_shard_that_has_failed_over_waits() {
    let cluster = Cluster::builder().replicas().start().unwrap();
    let url = format!("redis+cluster://{}", cluster.hosts());
    let owner =
        |key: &str| cluster.owner(cluster.slot(&format!("lockkit:{key}")).unwrap()).unwrap();
    let shard = owner("key");
    let elsewhere = (0..).map(|n| n.to_string()).find(|key| owner(key) != shard).unwrap();
    let primary = &cluster.nodes()[shard];
    let port = primary.port().to_string();
    let follows = |node: &Redis| node.info("master_port").unwrap().as_ref() == Some(&port);
    let successor = cluster.nodes().iter().position(follows).unwrap();
    let replica = &cluster.nodes()[successor];
    let lock = client_at(&url);
    hold(&lock, "key").await.release().await.unwrap();
    wait_for_record(primary).await;
    // This leaves the rival below a period of at least 3 s.
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;

    stall(primary, replica);
    let holder = hold(&lock, "key").await;
    let unaffected = hold(&lock, &elsewhere).await;
    primary.process().kill().unwrap();
    replica.process().resume().unwrap();
    run_command(replica, &["CLUSTER", "FAILOVER", "TAKEOVER"]);
    cluster.wait_for_primary(successor).unwrap();

    // This period ends for the servers that have only started, but not for the promoted one. A client
    // deducts 2 s from the uptime of a cluster's node, and allows for rounding.
    let uptime: u64 = replica.info("uptime_in_seconds").unwrap().unwrap().parse().unwrap();
    let rival = client_at(&format!("{url}?grace_period={}s", uptime - 4));
    let error = grace_error(&rival, "key").await.expect("the shard did not wait");
    assert!(error.to_string().contains("become the primary"), "{error}");
    assert!(grace_error(&rival, &elsewhere).await.is_none());

    assert_granted_after_loss(&holder, &client_at(&url)).await;
    unaffected.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promotion_needs_an_earlier_record_and_costs_one_period() {
    let primary = Redis::start().unwrap();
    let replica = Redis::builder().replica_of(&primary).start().unwrap();
    replica.wait_until_replicating(&primary, TEST_TIMEOUT).unwrap();
    hold(&client(&primary, ""), "key").await.release().await.unwrap();
    wait_for_record(&replica).await;
    // Its connection is opened while the server is still a replica.
    let early = client(&replica, "");
    assert!(early.try_acquire("key").await.unwrap_err().to_string().contains("is a replica"));

    run_command(&replica, &["REPLICAOF", "NO", "ONE"]);
    assert!(grace_error(&client(&replica, "prefix=new:"), "key").await.is_none());
    assert!(grace_error(&early, "key").await.is_some());

    hold(&early, "key").await.release().await.unwrap();
    tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    assert!(grace_error(&client(&replica, ""), "key").await.is_none());
}
