//! Redisson's channels with restrictive ACLs, queue timeouts and slot migrations.

use std::time::Duration;

use conformance_tests::eventually;
use conformance_tests::servers::{Cluster, Redis};
use futures_util::future::join_all;
use lockkit_core::{DistributedLock, Key, LockExt, Which};

use crate::helpers::multi_server::{PROMPTLY, SLOW_POLLS};
use crate::helpers::single_server::*;

const CHANNEL: &str = "redisson_lock__channel:{lockkit:k}";

fn store_redisson_lock(server: &Redis) {
    run_command(server, &["HSET", "lockkit:k", "client:1", "1"]);
    run_command(server, &["PEXPIRE", "lockkit:k", "60000"]);
}

/// Waits until `CHANNEL` has a subscriber, and for the attempts that follow its confirmation.
async fn wait_for_subscriber(server: &Redis, subcommand: &str) {
    let listed = || run_command(server, &["PUBSUB", subcommand, CHANNEL]).members().len() == 1;
    eventually(TEST_TIMEOUT, "a subscription", listed).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
}

#[tokio::test]
async fn a_user_without_some_of_redissons_channels_keeps_the_other_notifications() {
    let server = Redis::builder()
        .user("none on >pw resetchannels ~lockkit:* &lockkit:* +@all")
        .user("some on >pw resetchannels ~lockkit:* &lockkit:* &redisson_lock__channel:* +@all -lrange")
        .start()
        .unwrap();
    for user in ["none", "some"] {
        let address = server.address();
        let url = format!("redis://{user}:pw@{address}?layout=hash&names=raw&{SLOW_POLLS}");
        let lock = client_at(&url);
        let other = client_at(&url);
        lock.ping().await.unwrap();
        store_redisson_lock(&server);
        let waiter = tokio::spawn(lock.acquire(long_lived("k")));
        // One for the release, and one for each denied subscription.
        let count = if user == "some" { 2 } else { 3 };
        eventually(TEST_TIMEOUT, "the warnings", || lock.core().warnings().len() == count).await;
        let warnings = lock.core().warnings();
        assert!(warnings[0].contains("Redisson's waiters") && warnings[1].contains("polling"));
        let denied = if user == "some" { "redisson_rwlock:*" } else { "redisson_lock__channel:*" };
        assert!(warnings[0].contains(&format!("denied `PUBLISH` on `{denied}`")), "{warnings:?}");
        assert!(warnings[1].contains(&format!("denied `SUBSCRIBE` on `{denied}`")), "{warnings:?}");
        if user == "some" {
            wait_for_subscriber(&server, "CHANNELS").await;
            run_command(&server, &["DEL", "lockkit:k"]);
            run_command(&server, &["PUBLISH", CHANNEL, "0"]);
        } else {
            tokio::time::sleep(Duration::from_millis(100)).await;
            let key = Key::new("k").unwrap();
            assert!(other.force_release(&key, Which::Whoever).await.unwrap());
        }
        within(PROMPTLY, user, waiter).await.unwrap().unwrap().release().await.unwrap();
        assert_eq!(lock.core().warnings().len(), count, "{user}");
    }
}

#[tokio::test]
async fn with_a_prefix_only_the_channel_of_the_plain_lock_is_required() {
    let server = Redis::builder()
        .user("none on >pw resetchannels ~lockkit:* &lockkit:* +@all")
        .user("plain on >pw resetchannels ~lockkit:* &lockkit:* &redisson_lock__channel:* +@all")
        .start()
        .unwrap();
    let connect = |user| {
        client_at(&format!("redis://{user}:pw@{}?layout=hash&{SLOW_POLLS}", server.address()))
    };
    let lock = connect("plain");
    lock.ping().await.unwrap();
    must_acquire(&lock, long_lived("k")).await.release().await.unwrap();
    assert!(lock.core().warnings().is_empty(), "{:?}", lock.core().warnings());
    assert!(run_command(&server, &["ACL", "LOG"]).members().is_empty());

    store_redisson_lock(&server);
    let waiter = tokio::spawn(lock.acquire(long_lived("k")));
    wait_for_subscriber(&server, "CHANNELS").await;
    run_command(&server, &["DEL", "lockkit:k"]);
    run_command(&server, &["PUBLISH", CHANNEL, "0"]);
    within(PROMPTLY, "the waiter", waiter).await.unwrap().unwrap().release().await.unwrap();
    assert!(lock.core().warnings().is_empty(), "{:?}", lock.core().warnings());

    let lock = connect("none");
    lock.ping().await.unwrap();
    assert!(lock.core().warnings()[0].contains("`PUBLISH` on `redisson_lock__channel:*`"));
}

#[tokio::test]
async fn a_release_wakes_a_fair_queue_up_to_its_first_live_entry() {
    let server = Redis::start().unwrap();
    let mut subscriber = server.connect().unwrap();
    subscriber.call(&["PSUBSCRIBE", &format!("{CHANNEL}:*")]).unwrap();
    for (thread, timeout) in [("dead", "1"), ("next", "9e15"), ("later", "9e15")] {
        run_command(&server, &["RPUSH", "redisson_lock_queue:{lockkit:k}", thread]);
        run_command(&server, &["ZADD", "redisson_lock_timeout:{lockkit:k}", timeout, thread]);
    }
    must_acquire(&client(&server, "layout=hash"), long_lived("k")).await.release().await.unwrap();
    run_command(&server, &["PUBLISH", &format!("{CHANNEL}:end"), "0"]);
    for thread in ["dead", "next", "end"] {
        assert_eq!(subscriber.read().unwrap().texts()[2], format!("{CHANNEL}:{thread}"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sharded_subscription_follows_its_slot_and_ends_with_the_wait() {
    let cluster = Cluster::start().unwrap();
    let slot = cluster.slot("lockkit:k").unwrap();
    let from = cluster.owner(slot).unwrap();
    let to = (from + 1) % cluster.nodes().len();
    let params = "layout=hash&poll_min=2s&poll_max=2s";
    let lock = client_at(&format!("redis+cluster://{}?{params}", cluster.hosts()));
    store_redisson_lock(&cluster.nodes()[from]);
    let waiter = tokio::spawn(lock.acquire(long_lived("k")));
    wait_for_subscriber(&cluster.nodes()[from], "SHARDCHANNELS").await;
    cluster.move_slot(slot, to).unwrap();
    let owner = &cluster.nodes()[to];
    wait_for_subscriber(owner, "SHARDCHANNELS").await;
    run_command(owner, &["DEL", "lockkit:k"]);
    run_command(owner, &["SPUBLISH", CHANNEL, "0"]);
    let guard = strictly_within(PROMPTLY, "the waiter", waiter).await.unwrap().unwrap();
    guard.release().await.unwrap();
    let is_idle = |node| !run_command(node, &["CLIENT", "LIST"]).text().contains("resp=3");
    eventually(TEST_TIMEOUT, "the connections close", || cluster.nodes().iter().all(is_idle)).await;
    assert!(lock.core().warnings().is_empty(), "{:?}", lock.core().warnings());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_that_give_up_do_not_delay_a_sharded_notification() {
    let cluster = Cluster::start().unwrap();
    let owner = &cluster.nodes()[cluster.owner(cluster.slot("lockkit:k").unwrap()).unwrap()];
    let params = "prefix=&names=raw&layout=hash&poll_min=60s&poll_max=60s";
    let lock = client_at(&format!("redis+cluster://{}?{params}", cluster.hosts()));
    // The second round abandons so many channels that the connection is replaced.
    for count in [1, 150] {
        store_redisson_lock(owner);
        let waiter = tokio::spawn(lock.acquire(long_lived("lockkit:k")));
        wait_for_subscriber(owner, "SHARDCHANNELS").await;
        let give_up = (0..count).map(|n| {
            let name = format!("{{lockkit:k}}{n}");
            run_command(owner, &["HSET", &name, "client:1", "1"]);
            lock.acquire(long_lived(&name).timeout(Duration::from_secs(1)))
        });
        assert!(join_all(give_up).await.iter().all(Result::is_err));
        // Unused channels are dropped after 200 ms.
        tokio::time::sleep(Duration::from_millis(400)).await;
        let channels = || run_command(owner, &["PUBSUB", "SHARDCHANNELS"]).members().len();
        eventually(TEST_TIMEOUT, "few channels remain", || channels() < 260).await;
        run_command(owner, &["DEL", "lockkit:k"]);
        run_command(owner, &["SPUBLISH", CHANNEL, "0"]);
        within(PROMPTLY, "the waiter", waiter).await.unwrap().unwrap().release().await.unwrap();
    }
}
