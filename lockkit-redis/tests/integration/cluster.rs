//! Redis Cluster: slot migration, failover and node failures.

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use crate::helpers::multi_server::*;
use crate::helpers::{keys, outlast_grace_period};
use conformance_tests::eventually;
use conformance_tests::is_on_time;
use conformance_tests::servers::{Cluster, Data, Process, Redis};
use lockkit_core::{DistributedLock, Error, EventKind, LockExt, Request};
use lockkit_redis::RedisLock;

fn url(cluster: &Cluster, params: &str) -> String {
    format!("redis+cluster://{}?{params}", cluster.hosts())
}

fn client(cluster: &Cluster) -> RedisLock {
    client_at(&url(cluster, ""))
}

fn slot(cluster: &Cluster, key: &str) -> u16 {
    cluster.slot(&format!("lockkit:{key}")).unwrap()
}

/// Returns a lock name whose slot belongs to `node`.
fn key_on(cluster: &Cluster, node: usize) -> String {
    prefixed_key_on(cluster, "k", node)
}

fn prefixed_key_on(cluster: &Cluster, name: &str, node: usize) -> String {
    let mut names = (0..).map(|i| format!("{name}{i}"));
    names.find(|name| cluster.owner(slot(cluster, name)).unwrap() == node).unwrap()
}

/// The timeout for requests to an unresponsive node.
const SHORT_TIMEOUT: Duration = Duration::from_millis(200);

/// Starts a cluster that keeps serving while some slots are unassigned.
fn cluster_with_partial_coverage() -> Cluster {
    let server = Redis::builder().set("cluster-require-full-coverage", "no");
    Cluster::builder().server(server).start().unwrap()
}

/// Pauses the node if `stop` is true, and kills it otherwise.
fn take_down(node: &Process, stop: bool) {
    if stop {
        node.stop().unwrap();
    } else {
        node.kill().unwrap();
    }
}

fn bring_back(node: &Process, stopped: bool) {
    if stopped {
        node.resume().unwrap();
    } else {
        node.start_again(Data::Kept).unwrap();
    }
}

/// Returns the indices of the nodes that have a subscriber.
fn subscribed_nodes(cluster: &Cluster) -> Vec<usize> {
    let nodes = cluster.nodes().iter().enumerate();
    let running = nodes.filter(|(_, node)| node.process().is_running().unwrap());
    running.filter(|(_, node)| channel_count(node) > 0).map(|(index, _)| index).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_keys_of_a_lock_share_a_slot_for_any_name() {
    let cluster = Cluster::start().unwrap();
    let fair = client_at(&url(&cluster, "fair=true&stored_reentrancy=true"));
    let plain = client_at(&url(&cluster, "stored_reentrancy=true"));
    let two = NonZeroU32::new(2).unwrap();
    for name in ["a", "{a}b", "a{b}c", "{}", "}{", "{{x}}", "{a}{b}", " a ", "ä/ß", "...", "\u{0}"]
    {
        let permits = (fair.permit(name, two).await.unwrap(), plain.permit(name, two).await);
        permits.0.release().await.unwrap();
        permits.1.unwrap().release().await.unwrap();
        for lock in [&fair, &plain] {
            let reader = lock.shared(name).await.unwrap();
            let writer = spawn_waiter(lock, Request::new(name).owner("me"));
            eventually(TEST_TIMEOUT, "a waiting writer", || {
                lock.core().waiting() > 0 || has_fair_queue(&cluster)
            })
            .await;
            reader.release().await.unwrap();
            writer.await.unwrap().release().await.unwrap();
            assert!(lock.inspect(&lockkit_core::Key::new(name).unwrap()).await.unwrap().is_none());
        }
    }
    plain.ping().await.unwrap();
    eventually(TEST_TIMEOUT, "no keys", || {
        cluster.nodes().iter().all(|node| keys(node).is_empty())
    })
    .await;
}

/// Returns whether any node stores a fair queue.
fn has_fair_queue(cluster: &Cluster) -> bool {
    let queues = |node: &Redis| node.command(&["KEYS", "*queue*"]).unwrap().members().len();
    cluster.nodes().iter().any(|node| queues(node) > 0)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holder_and_waiter_survive_a_slot_migration() {
    let cluster = Cluster::start().unwrap();
    let holder = client(&cluster);
    let rival = client(&cluster);
    let waiter = client_at(&url(&cluster, SLOW_POLLS));
    let key = key_on(&cluster, 0);
    let ttl = Duration::from_secs(4);
    let guard = holder.acquire(Request::new(&key).ttl(ttl)).await.unwrap();
    let waiting = spawn_waiter(&waiter, &*key);
    eventually(TEST_TIMEOUT, "a subscription", || !subscribed_nodes(&cluster).is_empty()).await;
    cluster.move_slot(slot(&cluster, &key), 1).unwrap();
    let mut events = holder.core().events();
    wait_for_event(&mut events, "a renewal", renewed).await;
    wait_for_event(&mut events, "another renewal", renewed).await;
    assert!(guard.is_held() && stores_claim(&cluster.nodes()[1], &guard) && !waiting.is_finished());
    assert!(rival.try_acquire(&*key).await.unwrap().is_none());
    guard.release().await.unwrap();
    let next = strictly_within(PROMPTLY, "the handover", waiting).await.unwrap();
    assert!(next.fence() > guard.fence() && stores_claim(&cluster.nodes()[1], &next));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plain_lock_works_during_a_slot_migration() {
    let cluster = Cluster::start().unwrap();
    let holder = client(&cluster);
    let rival = client(&cluster);
    let key = key_on(&cluster, 0);
    let ttl = Duration::from_secs(4);
    let guard = holder.acquire(Request::new(&key).ttl(ttl)).await.unwrap();
    let migration = cluster.begin_move(slot(&cluster, &key), 1).unwrap();
    let mut events = holder.core().events();
    wait_for_event(&mut events, "a renewal on the source node", renewed).await;
    migration.move_key(format!("lockkit:{key}")).unwrap();
    assert!(stores_claim(&cluster.nodes()[1], &guard));
    let mut events = holder.core().events();
    wait_for_event(&mut events, "a renewal on the target node", renewed).await;
    wait_for_event(&mut events, "another renewal", renewed).await;
    assert!(rival.try_acquire(&*key).await.unwrap().is_none());
    guard.release().await.unwrap();
    assert_eq!(stored_value(&cluster.nodes()[1], &key), None);
    let next = rival.try_acquire(&*key).await.unwrap().unwrap();
    assert!(stores_claim(&cluster.nodes()[1], &next) && next.fence() > guard.fence());
    migration.finish().unwrap();
    next.release().await.unwrap();
    assert_eq!(stored_value(&cluster.nodes()[1], &key), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partly_migrated_lock_is_unavailable_until_the_migration_ends() {
    let cluster = Cluster::start().unwrap();
    let holder = client(&cluster);
    let rival = client(&cluster);
    let key = key_on(&cluster, 0);
    let reader = holder.shared(Request::new(&key).ttl(Duration::from_secs(6))).await.unwrap();
    let migration = cluster.begin_move(slot(&cluster, &key), 1).unwrap();
    // Migrate only the base key. The info key stays on the source node.
    migration.move_key(format!("lockkit:{key}")).unwrap();
    let start = Instant::now();
    let error = rival.shared(Request::new(&key).timeout(Duration::ZERO)).await.unwrap_err();
    assert!(matches!(error, Error::Unavailable(_)), "{error:?}");
    assert!(is_on_time(start.elapsed(), Duration::from_secs(1)), "{:?}", start.elapsed());
    let mut events = holder.core().events();
    let failed = |kind: &EventKind| matches!(kind, EventKind::RenewalFailed { .. });
    wait_for_event(&mut events, "a renewal that fails", failed).await;
    let waiting = rival.shared(Request::new(&key).timeout(TEST_TIMEOUT));
    let waiting = tokio::spawn(waiting);
    migration.move_keys().unwrap();
    migration.finish().unwrap();
    wait_for_event(&mut events, "a renewal", renewed).await;
    assert!(reader.is_held());
    let other = within(TEST_TIMEOUT, "the other reader", waiting).await.unwrap().unwrap();
    other.release().await.unwrap();
    reader.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_clients_work_after_a_failover() {
    let server = Redis::builder().password("secret");
    let cluster = Cluster::builder().server(server).replicas().start().unwrap();
    let url = format!("redis+cluster://:secret@{}", cluster.hosts());
    let clients = [client_at(&url), client_at(&url)];
    let waiter = client_at(&format!("{url}?{SLOW_POLLS}"));
    let key = key_on(&cluster, 0);
    let ttl = Duration::from_secs(4);
    let guard = clients[0].acquire(Request::new(&key).ttl(ttl)).await.unwrap();
    let waiting = spawn_waiter(&waiter, &*key);
    eventually(TEST_TIMEOUT, "a subscription", || !subscribed_nodes(&cluster).is_empty()).await;
    let new = &cluster.nodes()[cluster.failover(0).unwrap()];
    let mut events = clients[0].core().events();
    wait_for_event(&mut events, "a renewal", renewed).await;
    wait_for_event(&mut events, "another renewal", renewed).await;
    assert!(guard.is_held() && stores_claim(new, &guard));
    outlast_grace_period(&clients[1], &key).await;
    guard.release().await.unwrap();
    let next = strictly_within(PROMPTLY, "the handover", waiting).await.unwrap();
    assert!(next.fence() > guard.fence());
    let mut fence = next.fence();
    next.release().await.unwrap();
    for round in 0..50 {
        let guard = clients[round % 2].acquire(&*key).await.unwrap();
        assert!(guard.fence() > fence && stores_claim(new, &guard));
        fence = guard.fence();
        guard.release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_takes_over_from_a_killed_primary() {
    let timeout = Duration::from_millis(1500);
    let cluster = Cluster::builder().replicas().node_timeout(timeout).start().unwrap();
    let holder = client(&cluster);
    let rival = client(&cluster);
    let key = key_on(&cluster, 0);
    let guard = holder.acquire(Request::new(&key).ttl(TTL)).await.unwrap();
    let replica = &cluster.nodes()[3];
    eventually(TEST_TIMEOUT, "the replica has the claim", || {
        keys(replica) == [format!("lockkit:{key}")]
    })
    .await;
    let mut events = holder.core().events();
    cluster.nodes()[0].process().kill().unwrap();
    cluster.wait_for_primary(3).unwrap();
    wait_for_event(&mut events, "a renewal", renewed).await;
    assert!(guard.is_held() && stores_claim(replica, &guard));
    let waiting = spawn_waiter(&rival, &*key);
    guard.release().await.unwrap();
    let next = waiting.await.unwrap();
    assert!(next.fence() > guard.fence() && stores_claim(replica, &next));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_node_affects_only_its_own_keys() {
    let cluster = cluster_with_partial_coverage();
    let lock = client_at(&url(&cluster, "op_timeout=500ms"));
    let keys = [0, 1, 2].map(|node| key_on(&cluster, node));
    for key in &keys {
        lock.acquire(&**key).await.unwrap().release().await.unwrap();
    }
    for stop in [false, true] {
        let node = cluster.nodes()[0].process();
        take_down(node, stop);
        let start = Instant::now();
        let wait = Duration::from_millis(1900);
        let blocked = tokio::spawn(timed(lock.acquire(Request::new(&keys[0]).timeout(wait))));
        let mut served = 0;
        while !blocked.is_finished() {
            for key in &keys[1..] {
                lock.acquire(&**key).await.unwrap().release().await.unwrap();
            }
            // Count only rounds after the first request to the failed node has timed out.
            served += u32::from(start.elapsed() > Duration::from_millis(700));
        }
        // Hundreds of rounds are normal. Only a few would complete if they waited for the failed
        // node.
        assert!(served > 30, "the other nodes' keys were served {served} times");
        let (blocked, took) = blocked.await.unwrap();
        let blocked = blocked.unwrap_err();
        assert!(matches!(blocked, Error::NotAcquired(_)), "{blocked:?}");
        let limit = wait + Duration::from_millis(150);
        assert!(took >= wait && is_on_time(took, limit), "{took:?}");
        bring_back(node, stop);
        let guard = lock.acquire(Request::new(&keys[0]).timeout(TEST_TIMEOUT)).await.unwrap();
        guard.release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acquire_waits_for_an_unassigned_slot() {
    let cluster = cluster_with_partial_coverage();
    let key = key_on(&cluster, 0);
    let lock = client(&cluster);
    let fresh = client(&cluster);
    lock.acquire(&*key).await.unwrap().release().await.unwrap();
    let slot = slot(&cluster, &key).to_string();
    for node in cluster.nodes() {
        node.command(&["CLUSTER", "DELSLOTS", &slot]).unwrap();
    }
    for lock in [&lock, &fresh] {
        let start = Instant::now();
        let error = lock.try_acquire(&*key).await.unwrap_err();
        assert!(matches!(error, Error::Unavailable(_)), "{error:?}");
        assert!(is_on_time(start.elapsed(), Duration::from_secs(1)), "{:?}", start.elapsed());
    }
    // The waiters may acquire in either order.
    let waiting = [&lock, &fresh].map(|lock| {
        let acquire = lock.acquire(Request::new(&key).timeout(TEST_TIMEOUT));
        tokio::spawn(async move {
            acquire.await.unwrap().release().await.unwrap();
        })
    });
    cluster.nodes()[1].command(&["CLUSTER", "ADDSLOTS", &slot]).unwrap();
    for waiting in waiting {
        waiting.await.unwrap();
    }
    let guard = lock.acquire(&*key).await.unwrap();
    assert!(stores_claim(&cluster.nodes()[1], &guard));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn notifications_cross_nodes_and_survive_a_node_failure() {
    let cluster = cluster_with_partial_coverage();
    let holder = client(&cluster);
    let waiter = client_at(&url(&cluster, SLOW_POLLS));
    let keys = [0, 1, 2].map(|node| key_on(&cluster, node));
    let probe_keys = [0, 1, 2].map(|node| prefixed_key_on(&cluster, "silent", node));
    for key in &keys {
        let guard = holder.acquire(&**key).await.unwrap();
        let waiting = spawn_waiter(&waiter, &**key);
        eventually(TEST_TIMEOUT, "a subscription", || !subscribed_nodes(&cluster).is_empty()).await;
        guard.release().await.unwrap();
        within(PROMPTLY, "the handover", waiting).await.unwrap().release().await.unwrap();
        eventually(TEST_TIMEOUT, "no subscriptions", || subscribed_nodes(&cluster).is_empty())
            .await;
    }
    // Kill or pause the node that has the subscription.
    for stop in [false, true] {
        let guards =
            [holder.acquire(&*keys[0]).await.unwrap(), holder.acquire(&*keys[1]).await.unwrap()];
        let mut waiting: Vec<_> =
            keys[..2].iter().map(|k| Some(spawn_waiter(&waiter, &**k))).collect();
        // A waiter subscribes only after the node of its key has refused an attempt.
        let channels = || cluster.nodes().iter().map(channel_count).sum::<usize>();
        eventually(TEST_TIMEOUT, "both subscriptions", || channels() == 2).await;
        let index = subscribed_nodes(&cluster)[0];
        let node = cluster.nodes()[index].process();
        take_down(node, stop);
        // Pick a key on a healthy node.
        let other = usize::from(index == 0);
        if stop {
            // The client detects a paused node only when a request to it times out.
            let probe =
                waiter.try_acquire(Request::new(&probe_keys[index]).op_timeout(SHORT_TIMEOUT));
            assert!(probe.await.is_err());
        }
        let elsewhere = || {
            let nodes = cluster.nodes().iter().enumerate().filter(|(i, _)| *i != index);
            nodes.map(|(_, node)| channel_count(node)).sum::<usize>() == 2
        };
        eventually(Duration::from_secs(4), "a subscription elsewhere", elsewhere).await;
        guards[other].release().await.unwrap();
        let notified = waiting[other].take().unwrap();
        within(PROMPTLY, "the handover", notified).await.unwrap().release().await.unwrap();
        bring_back(node, stop);
        let other_waiter = waiting.into_iter().flatten().next().unwrap();
        let _ = guards[1 - other].release().await;
        other_waiter.abort();
        eventually(TEST_TIMEOUT, "no subscriptions", || subscribed_nodes(&cluster).is_empty())
            .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscription_in_flight_leaves_a_paused_node() {
    let cluster = cluster_with_partial_coverage();
    let holder = client(&cluster);
    // With this `op_timeout`, the subscription does not time out before the test does.
    let waiter = client_at(&url(&cluster, &format!("{SLOW_POLLS}&op_timeout=10m")));
    let keys = [0, 1, 2].map(|node| key_on(&cluster, node));
    let probe_keys = [0, 1, 2].map(|node| prefixed_key_on(&cluster, "probe", node));
    let _guards = holder.all(keys.clone()).await.unwrap();
    let _first = spawn_waiter(&waiter, &*keys[0]);
    eventually(TEST_TIMEOUT, "a subscription", || !subscribed_nodes(&cluster).is_empty()).await;
    let paused = subscribed_nodes(&cluster)[0];
    cluster.nodes()[paused].process().stop().unwrap();

    let _second = spawn_waiter(&waiter, &*keys[if paused == 1 { 2 } else { 1 }]);
    let probe = Request::new(&probe_keys[paused]).op_timeout(SHORT_TIMEOUT);
    assert!(waiter.try_acquire(probe).await.is_err());

    let elsewhere = || {
        let others = cluster.nodes().iter().enumerate().filter(|(index, _)| *index != paused);
        others.map(|(_, node)| channel_count(node)).sum::<usize>() == 2
    };
    eventually(Duration::from_secs(4), "both subscriptions elsewhere", elsewhere).await;
    cluster.nodes()[paused].process().resume().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standalone_server_is_a_configuration_error() {
    let server = Redis::start().unwrap();
    let lock = client_at(&format!("redis+cluster://{}", server.address()));
    let error = lock.acquire("k").await.unwrap_err();
    assert!(matches!(error, Error::Configuration(_)), "{error:?}");
    assert!(error.to_string().contains("not a cluster node"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_with_min_hold_follows_a_migrating_slot() {
    let cluster = Cluster::start().unwrap();
    let holder = client(&cluster);
    let key = key_on(&cluster, 0);
    let request = Request::new(&key).min_hold(Duration::from_hours(1));
    let guard = holder.acquire(request).await.unwrap();
    let migration = cluster.begin_move(slot(&cluster, &key), 1).unwrap();
    guard.release().await.unwrap();
    migration.move_keys().unwrap();
    migration.finish().unwrap();
    let held = holder.inspect(guard.key()).await.unwrap().expect("`min_hold` was not stored");
    assert!(held.expires_in > Some(Duration::from_secs(3000)), "{held:?}");
}
