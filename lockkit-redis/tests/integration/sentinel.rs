//! Redis Sentinel: primary discovery and failover.

use std::time::{Duration, Instant};

use crate::helpers::multi_server::*;
use crate::helpers::outlast_grace_period;
use conformance_tests::eventually;
use conformance_tests::is_on_time;
use conformance_tests::servers::{Redis, Sentinels};
use lockkit_core::{DistributedLock, Error, Guard, Key, LockExt, LossReason, Request};
use lockkit_redis::RedisLock;

fn url(group: &Sentinels, params: &str) -> String {
    format!("redis+sentinel://{}/{}?{params}", group.hosts(), group.name())
}

fn client(group: &Sentinels) -> RedisLock {
    client_at(&url(group, ""))
}

/// Returns the primary and its replica.
fn servers(group: &Sentinels) -> (&Redis, &Redis) {
    let primary = group.primary().unwrap();
    let replica = group.servers().iter().find(|server| server.port() != primary.port());
    (primary, replica.unwrap())
}

/// Locks of one client, which it renews in batches.
struct Batch {
    lock: RedisLock,
    guards: Vec<Guard>,
}

impl Batch {
    /// Returns once `replica` has the claims and their fencing tokens.
    async fn hold(lock: RedisLock, ttl: Duration, replica: &Redis) -> Self {
        let keys = ["batch-0", "batch-1", "batch-2"];
        let mut guards = Vec::new();
        for key in keys {
            guards.push(lock.acquire(Request::new(key).ttl(ttl)).await.unwrap());
        }
        let is_stored = |key| stored_value(replica, key).is_some_and(|value| value.contains(":f:"));
        eventually(TEST_TIMEOUT, "the batch is replicated", || keys.into_iter().all(is_stored))
            .await;
        Self { lock, guards }
    }

    /// Waits for the next renewals, and checks that `server` stores the claims.
    async fn assert_renewed_on(&self, server: &Redis) {
        let mut events = self.lock.core().events();
        for _ in &self.guards {
            wait_for_event(&mut events, "a renewal of the batch", renewed).await;
        }
        for guard in &self.guards {
            assert!(guard.is_held() && stores_claim(server, guard), "{guard:?}");
        }
    }
}

/// Deletes a claim from a replica to simulate replication lag.
fn delete_from_replica(replica: &Redis, key: &str) {
    replica.command(&["CONFIG", "SET", "replica-read-only", "no"]).unwrap();
    assert_eq!(replica.command(&["DEL", &format!("lockkit:{key}")]).unwrap().number(), Some(1));
    replica.command(&["CONFIG", "SET", "replica-read-only", "yes"]).unwrap();
}

/// Counts the successful script calls on a server.
fn script_calls(server: &Redis) -> i64 {
    let run = |command: &str| {
        let line = server.info(&format!("cmdstat_{command}")).unwrap().unwrap_or_default();
        let count = |name: &str| {
            let field = line.split(',').find_map(|field| field.strip_prefix(name));
            field.and_then(|count| count.parse::<i64>().ok()).unwrap_or(0)
        };
        count("calls=") - count("failed_calls=")
    };
    run("eval") + run("evalsha")
}

/// Forces a failover, skipping a Sentinel election that can take many seconds.
fn force_failover(group: &Sentinels) {
    // The command fails if a failover is already in progress.
    let _ = group.sentinels()[0].command(&["SENTINEL", "FAILOVER", group.name()]);
}

/// Waits until `client` acquires its locks on `server`.
async fn wait_for_switch(client: &RedisLock, server: &Redis) {
    let start = Instant::now();
    loop {
        let guard = client.acquire("probe").await.unwrap();
        let on_server = stores_claim(server, &guard);
        let released = guard.release().await;
        if on_server && released.is_ok() {
            return;
        }
        // A lock that the old primary granted is lost if the client switches before releasing it. If
        // it switches during the release, it does not accept the old primary's response.
        if let Err(error) = released {
            let is_unacknowledged = !on_server && matches!(error, Error::Unavailable(_));
            assert!(error.is_lost() || is_unacknowledged, "{error}");
        }
        assert!(start.elapsed() < Duration::from_secs(3), "the client still uses the old primary");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_survives_a_failover_and_fencing_tokens_increase() {
    let group = Sentinels::start().unwrap();
    let (old, new) = servers(&group);
    let lock = client(&group);
    let rival = client(&group);
    let guard = lock.acquire(Request::new("k").ttl(Duration::from_secs(5))).await.unwrap();
    assert!(stores_claim(old, &guard));
    eventually(TEST_TIMEOUT, "the replica has the claim", || stores_claim(new, &guard)).await;
    let batch = Batch::hold(client(&group), Duration::from_secs(5), new).await;
    group.failover().unwrap();
    assert_eq!(group.primary().unwrap().port(), new.port());
    let mut events = lock.core().events();
    wait_for_event(&mut events, "a renewal", renewed).await;
    wait_for_event(&mut events, "another renewal", renewed).await;
    assert!(guard.is_held() && stores_claim(new, &guard));
    batch.assert_renewed_on(new).await;
    outlast_grace_period(&rival, "probe").await;
    assert!(rival.try_acquire("k").await.unwrap().is_none());
    guard.release().await.unwrap();
    assert_eq!(stored_value(new, "k"), None);
    let next = rival.acquire("k").await.unwrap();
    assert!(next.fence() > guard.fence() && stores_claim(new, &next));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unreplicated_claim_is_reported_lost_and_not_recreated() {
    let group = Sentinels::start().unwrap();
    let (old, new) = servers(&group);
    let lock = client(&group);
    let rival = client(&group);
    let ttl = Duration::from_secs(6);
    let guard = lock.acquire(Request::new("k").ttl(ttl)).await.unwrap();
    // Wait for the deferred write of the fencing token, which would recreate the key on the
    // replica.
    let fence_stored = || stored_value(new, "k").is_some_and(|value| value.contains(":f:"));
    eventually(TEST_TIMEOUT, "the fencing token is replicated", fence_stored).await;
    let mut batch = Batch::hold(client(&group), ttl, new).await;
    let member = batch.guards.remove(0);
    let unreplicated = [&guard, &member].map(|guard| guard.key().as_str());
    let full_syncs = || old.info("sync_full").unwrap();
    let initial_syncs = full_syncs();
    for key in unreplicated {
        delete_from_replica(new, key);
    }
    group.begin_failover().unwrap();
    let switched = || group.primary().is_ok_and(|primary| primary.port() == new.port());
    eventually(TEST_TIMEOUT, "another primary", switched).await;
    // If the leading sentinel stalls, the others undo the promotion. The replica then copies all
    // keys again before the next failover. Renewals replicate only an expiry, which creates no key.
    for key in unreplicated.into_iter().filter(|key| stored_value(new, key).is_some()) {
        assert_ne!(full_syncs(), initial_syncs, "the client recreated the claim");
        delete_from_replica(new, key);
    }
    let start = Instant::now();
    let lost = within(TEST_TIMEOUT, "the loss is reported", guard.lost()).await;
    assert!(matches!(lost.reason, LossReason::Gone), "{lost}");
    // A renewal during the failover may time out and be retried.
    assert!(start.elapsed() < ttl / 2 + Duration::from_millis(500), "{:?}", start.elapsed());
    let lost = within(TEST_TIMEOUT, "the loss in the batch is reported", member.lost()).await;
    assert!(matches!(lost.reason, LossReason::Gone), "{lost}");
    batch.assert_renewed_on(new).await;
    assert_eq!(unreplicated.map(|key| stored_value(new, key)), [None, None]);
    outlast_grace_period(&rival, "probe").await;
    let next = rival.try_acquire("k").await.unwrap().unwrap();
    assert!(next.fence() > guard.fence());
    assert!(guard.release().await.unwrap_err().is_lost());
    assert!(stores_claim(new, &next));
}

/// The old primary accepts writes for about ten more seconds, and later discards them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_leaves_the_old_primary_while_it_is_still_writable() {
    let group = Sentinels::builder().default_periods().start().unwrap();
    let (old, new) = servers(&group);
    let lock = client(&group);
    let idle = client(&group);
    lock.acquire("k").await.unwrap().release().await.unwrap();
    idle.acquire("k").await.unwrap().release().await.unwrap();
    // Simulate a long-idle client, which no longer watches the sentinels.
    idle.disconnect().await;
    group.begin_failover().unwrap();
    wait_for_switch(&lock, new).await;
    let guard = idle.acquire("i").await.unwrap();
    assert!(stores_claim(new, &guard), "the first claim should go to the new primary");
    assert_eq!(old.role().unwrap(), "master", "the old primary was demoted too early");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscriptions_move_to_the_new_primary() {
    // The old primary keeps the subscription open but publishes no more releases.
    let group = Sentinels::builder().default_periods().start().unwrap();
    let (old, new) = servers(&group);
    let holder = client(&group);
    let waiter = client_at(&url(&group, SLOW_POLLS));
    let guard = holder.acquire("k").await.unwrap();
    eventually(TEST_TIMEOUT, "the replica has the claim", || stores_claim(new, &guard)).await;
    let waiting = spawn_waiter(&waiter, "k");
    eventually(TEST_TIMEOUT, "a subscription", || channel_count(old) == 1).await;
    group.begin_failover().unwrap();
    // Unless the client moves it, the subscription stays on the old primary for about ten seconds.
    let moved = || channel_count(new) == 1 && channel_count(old) == 0;
    eventually(Duration::from_secs(4), "a subscription at the new primary only", moved).await;
    assert_eq!(old.role().unwrap(), "master", "the subscription moved only after the demotion");
    wait_for_switch(&holder, new).await;
    guard.release().await.unwrap();
    let guard = within(PROMPTLY, "the handover", waiting).await.unwrap();
    assert!(stores_claim(new, &guard));
    eventually(TEST_TIMEOUT, "the end of that subscription", || channel_count(new) == 0).await;
    let other = client_at(&url(&group, SLOW_POLLS));
    let waiting = spawn_waiter(&other, "k");
    eventually(TEST_TIMEOUT, "a subscription of the next waiter", || channel_count(new) == 1).await;
    guard.release().await.unwrap();
    let guard = within(PROMPTLY, "the next handover", waiting).await.unwrap();
    guard.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_sent_to_a_killed_primary_reaches_the_new_one() {
    let group = Sentinels::start().unwrap();
    let (_, new) = servers(&group);
    let lock = client(&group);
    let rival = client(&group);
    let guard = lock.acquire(Request::new("k").ttl(10 * TTL)).await.unwrap();
    let start = Instant::now();
    eventually(TEST_TIMEOUT, "the replica has the claim", || stores_claim(new, &guard)).await;
    let killed = group.kill_primary().unwrap();
    let released = guard.release().await;
    assert!(matches!(released, Err(Error::Unavailable(_))), "{released:?}");
    force_failover(&group);
    group.wait_for_other_primary(killed.port()).unwrap();
    let next = rival.acquire("k").await.unwrap();
    assert!(stores_claim(new, &next) && next.fence() > guard.fence());
    assert!(start.elapsed() < 9 * TTL, "the claim expired instead of being released");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holder_and_waiter_survive_a_killed_primary() {
    let group = Sentinels::start().unwrap();
    let (old, new) = servers(&group);
    let holder = client(&group);
    let waiter = client_at(&url(&group, SLOW_POLLS));
    let guard = holder.acquire(Request::new("k").ttl(TTL)).await.unwrap();
    let fence_stored = || stored_value(new, "k").is_some_and(|value| value.contains(":f:"));
    eventually(TEST_TIMEOUT, "the fencing token is replicated", fence_stored).await;
    let batch = Batch::hold(client(&group), TTL, new).await;
    let before = script_calls(old);
    let waiting = spawn_waiter(&waiter, "k");
    // Let the waiter's attempt finish. If the crash interrupted it, the retry would come a full
    // poll interval later.
    eventually(TEST_TIMEOUT, "an idle waiter", || {
        channel_count(old) == 1 && script_calls(old) > before
    })
    .await;
    let mut events = holder.core().events();
    group.kill_primary().unwrap();
    force_failover(&group);
    eventually(TEST_TIMEOUT, "a subscription at the new primary", || {
        new.role().is_ok_and(|role| role == "master") && channel_count(new) == 1
    })
    .await;
    tokio::join!(wait_for_event(&mut events, "a renewal", renewed), batch.assert_renewed_on(new));
    assert!(guard.is_held() && !waiting.is_finished());
    guard.release().await.unwrap();
    let next = within(PROMPTLY, "the handover", waiting).await.unwrap();
    assert!(stores_claim(new, &next) && next.fence() > guard.fence());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_writes_on_a_paused_primary_have_no_effect() {
    let group = Sentinels::start().unwrap();
    let (old, new) = servers(&group);
    let lock = client_at(&url(&group, "op_timeout=1s&ttl=24s"));
    let rival = client(&group);
    let guard = lock.acquire("held").await.unwrap();
    eventually(TEST_TIMEOUT, "the replica has the claim", || stores_claim(new, &guard)).await;
    let batch = Batch::hold(client_at(&url(&group, "op_timeout=1s")), TTL, new).await;
    old.process().stop().unwrap();
    // This request stays in the old primary's socket buffer and runs when the server resumes.
    let late = lock.try_acquire("late").await;
    assert!(matches!(late, Err(Error::Unavailable(_))), "{late:?}");
    force_failover(&group);
    within(TEST_TIMEOUT, "the failover", async {
        while rival.try_acquire("other").await.ok().flatten().is_none() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    let mut events = lock.core().events();
    let renewal = wait_for_event(&mut events, "a renewal at the new primary", renewed);
    tokio::join!(renewal, batch.assert_renewed_on(new));
    let rival_guard =
        rival.try_acquire("late").await.unwrap().expect("the lock is free on the new primary");
    old.process().resume().unwrap();
    assert!(stores_claim(new, &rival_guard) && stores_claim(new, &guard) && guard.is_held());
    for _ in 0..50 {
        assert!(lock.try_acquire("late").await.unwrap().is_none());
        assert!(lock.try_acquire("held").await.unwrap().is_none());
    }
    guard.release().await.unwrap();
    assert_eq!(stored_value(new, "held"), None);
    rival_guard.release().await.unwrap();
    group.wait_until_settled().unwrap();
    assert_eq!((stored_value(old, "held"), stored_value(old, "late")), (None, None));
    lock.acquire("late").await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_grant_from_a_replaced_primary_is_rejected() {
    let group = Sentinels::start().unwrap();
    let (old, new) = servers(&group);
    let lock = client_at(&url(&group, "op_timeout=30s&ttl=120s"));
    let rival = client(&group);
    lock.acquire("k").await.unwrap().release().await.unwrap();
    old.process().stop().unwrap();
    let late = spawn_waiter(&lock, "k");
    force_failover(&group);
    // The request is not overdue yet, but the client abandons it with the old primary.
    let late = within(TEST_TIMEOUT, "a grant from the new primary", late).await.unwrap();
    assert!(stores_claim(new, &late));
    old.process().resume().unwrap();
    // By the time it is demoted, the old primary has granted the pending request and responded.
    eventually(TEST_TIMEOUT, "the old primary is demoted", || {
        old.role().is_ok_and(|role| role == "slave")
    })
    .await;
    assert!(late.is_held() && rival.try_acquire("k").await.unwrap().is_none());
    late.release().await.unwrap();
    assert!(rival.acquire("k").await.unwrap().fence() > late.fence());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_clients_work_after_a_failover() {
    // The servers have a password, and the sentinels have none.
    let server = Redis::builder().password("secret");
    let group = Sentinels::builder().server(server).start().unwrap();
    let (_, new) = servers(&group);
    let url = format!("redis+sentinel://:secret@{}/{}", group.hosts(), group.name());
    let clients = [client_at(&url), client_at(&url)];
    let guard = clients[0].acquire("k").await.unwrap();
    eventually(TEST_TIMEOUT, "the replica has the claim", || stores_claim(new, &guard)).await;
    group.failover().unwrap();
    guard.release().await.unwrap();
    let mut fence = guard.fence();
    for round in 0..50 {
        let guard = clients[round % 2].acquire("k").await.unwrap();
        assert!(guard.fence() > fence && stores_claim(new, &guard));
        fence = guard.fence();
        guard.release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn discovery_needs_one_sentinel_and_a_known_primary_needs_none() {
    let group = Sentinels::builder().down_after(Duration::from_secs(30)).start().unwrap();
    let [first, second, third] = group.sentinels() else { panic!("expected three sentinels") };
    first.process().stop().unwrap();
    second.process().kill().unwrap();
    let lock = client(&group);
    // Waiting for a paused sentinel would take the full request timeout of two seconds.
    let limit = Duration::from_millis(1500);
    let start = Instant::now();
    lock.acquire("k").await.unwrap().release().await.unwrap();
    assert!(is_strictly_on_time(start.elapsed(), limit), "{:?}", start.elapsed());
    third.process().stop().unwrap();
    lock.acquire("k").await.unwrap().release().await.unwrap();
    // No sentinel is reachable, so the client must reconnect to the last known primary.
    lock.disconnect().await;
    let start = Instant::now();
    lock.acquire("k").await.unwrap().release().await.unwrap();
    assert!(is_strictly_on_time(start.elapsed(), limit), "{:?}", start.elapsed());
    let fresh_acquire =
        client(&group).acquire(Request::new("k").timeout(Duration::from_millis(300)));
    let (error, took) = timed(fresh_acquire).await;
    assert!(matches!(error, Err(Error::NotAcquired(_) | Error::Unavailable(_))));
    assert!(is_on_time(took, PROMPTLY), "{took:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_that_reports_the_replica_role_is_not_used() {
    let group = Sentinels::builder().default_periods().start().unwrap();
    let (primary, replica) = servers(&group);
    let lock = client(&group);
    lock.acquire("k").await.unwrap().release().await.unwrap();
    // Demote the primary directly. The sentinels keep reporting it as the primary for a while.
    primary.command(&["REPLICAOF", "127.0.0.1", &replica.port().to_string()]).unwrap();
    let error = lock.try_acquire("k").await.unwrap_err();
    assert!(matches!(error, Error::Unavailable(_)), "{error:?}");
    assert!(error.to_string().contains("replica"), "{error}");
    // Reads must fail too, because a replica may return stale data.
    for client in [&lock, &client(&group)] {
        let error = client.inspect(&Key::new("k").unwrap()).await.unwrap_err();
        assert!(matches!(error, Error::Unavailable(_)), "{error:?}");
        assert!(error.to_string().contains("reports that it is a replica"), "{error}");
    }
    primary.command(&["REPLICAOF", "NO", "ONE"]).unwrap();
    lock.acquire("k").await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unknown_group_or_a_non_sentinel_is_a_configuration_error() {
    let group = Sentinels::builder().down_after(Duration::from_secs(30)).start().unwrap();
    let unknown = client_at(&format!("redis+sentinel://{}/orders", group.hosts()));
    let error = unknown.acquire("k").await.unwrap_err();
    assert!(matches!(error, Error::Configuration(_)), "{error:?}");
    assert!(error.to_string().contains("no primary named `orders`"), "{error}");
    let server = group.primary().unwrap().address();
    let error = client_at(&format!("redis+sentinel://{server}/mymaster")).ping().await.unwrap_err();
    assert!(matches!(error, Error::Configuration(_)), "{error:?}");
    assert!(error.to_string().contains("is not a sentinel"), "{error}");
    client(&group).ping().await.unwrap();
}
