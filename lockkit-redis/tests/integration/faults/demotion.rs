//! A primary that has lost its authority but still accepts writes.

use conformance_tests::servers::{Rule, Sentinels};
use lockkit_core::Deadline;
use lockkit_core::testing::batch_every_request;

use super::*;

/// Acquires a key and renews it once. The test sends all further renewals itself.
async fn holder(lock: &RedisLock, key: &str, mode: Mode) -> Box<dyn Contender> {
    let mut holder = unrenewed_holder(lock, key, mode).await;
    assert!(renews(&mut holder).await);
    holder
}

async fn renews(holder: &mut Box<dyn Contender>) -> bool {
    matches!(holder.renew(Deadline::after(TEST_TIMEOUT)).await, Ok(Renewal::Extended(_)))
}

/// Turns `servers` into replicas that keep their data, and checks that clients of `url` stop using
/// them. Returns one of the clients.
async fn check_demotion(url: &str, servers: &[&Redis], read_only: &str) -> RedisLock {
    // Separate clients, so that no kind of request learns the new role from another.
    let lock = client_at(url);
    let batching = client_at(url);
    lock.ping().await.unwrap();
    batching.ping().await.unwrap();
    let acquiring = client_at(url);
    batch_every_request(acquiring.core());
    must_acquire(&acquiring, long_lived("old-batch")).await.release().await.unwrap();
    let mut batch = hold_batch(&batching).await;
    assert_eq!(count_renewed(&mut batch, TEST_TIMEOUT).await, batch.len());
    let mut holders =
        [holder(&lock, "x", Mode::Exclusive).await, holder(&lock, "s", Mode::Shared).await];
    let unresponsive = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = unresponsive.local_addr().unwrap().port().to_string();
    for server in servers {
        run_command(server, &["CONFIG", "SET", "replica-read-only", read_only]);
        run_command(server, &["REPLICAOF", "127.0.0.1", &port]);
    }
    // Longer than a client caches the role.
    tokio::time::sleep(ms(20)).await;
    let renewed = count_renewed(&mut batch, TEST_TIMEOUT).await;
    assert_eq!(renewed, 0, "a demoted primary renewed the claims of a batch");
    let tries = (0..3).map(|n| acquiring.try_acquire(long_lived(&format!("new-batch-{n}"))));
    let tries = join_all(tries).await;
    assert!(tries.iter().all(Result::is_err), "a demoted primary granted a batch: {tries:?}");
    for holder in &mut holders {
        assert!(!renews(holder).await, "a demoted primary renewed the claim");
        let kept = holder.linger(ms(90_000), Deadline::after(TEST_TIMEOUT)).await;
        assert!(kept.is_err(), "a demoted primary kept the claim for `min_hold`: {kept:?}");
    }
    for request in [long_lived("new-x"), long_lived("new-s").shared()] {
        let error = lock.try_acquire(request).await.expect_err("a demoted primary granted a claim");
        assert!(is_unavailable(&error) && error.to_string().contains("replica"), "{error}");
    }
    lock
}

#[tokio::test]
async fn a_demoted_primary_neither_renews_nor_grants() {
    // A user who may not run ROLE, and a server that lacks HELLO as those before 6.2 do.
    let restricted = Redis::builder().user("default on nopass ~* &* +@all -@dangerous");
    let old = Redis::builder().set("rename-command", r#"HELLO """#);
    for (builder, read_only) in [(Redis::builder(), "yes"), (restricted, "no"), (old, "no")] {
        let server = builder.start().unwrap();
        let url = format!("redis://{}", server.address());
        let lock = check_demotion(&url, &[&server], read_only).await;
        run_command(&server, &["REPLICAOF", "NO", "ONE"]);
        outlast_grace_period(&lock, "probe").await;
        holder(&lock, "promoted", Mode::Exclusive).await;
    }
}

#[tokio::test]
async fn a_demotion_after_the_first_grant_is_detected_without_hello() {
    let server = Redis::builder().set("rename-command", r#"HELLO """#);
    let server = server.set("replica-read-only", "no").start().unwrap();
    let single = unrenewed_holder(&client(&server, ""), "k", Mode::Exclusive).await;
    let mut clients = [vec![single], hold_batch(&client(&server, "")).await];
    let unresponsive = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = unresponsive.local_addr().unwrap().port().to_string();
    run_command(&server, &["REPLICAOF", "127.0.0.1", &port]);
    tokio::time::sleep(ms(20)).await;
    for holders in &mut clients {
        let renewed = count_renewed(holders, TEST_TIMEOUT).await;
        assert_eq!(renewed, 0, "a demoted primary renewed the claim");
    }
}

#[tokio::test]
async fn demoted_redlock_instances_do_not_vote() {
    let [a, b, c] = [(); 3].map(|()| Redis::start().unwrap());
    let url = format!("redlock://{},{},{}", a.address(), b.address(), c.address());
    check_demotion(&url, &[&a, &b], "no").await;
}

#[tokio::test]
async fn a_demotion_is_detected_before_the_sentinels_notice_it() {
    let group = Sentinels::builder().down_after(ms(60_000)).start().unwrap();
    let url = format!("redis+sentinel://{}/{}", group.hosts(), group.name());
    check_demotion(&url, &[group.primary().unwrap()], "no").await;
}

fn replica_of(primary: &Redis) -> Redis {
    let replica =
        Redis::builder().replica_of(primary).set("replica-read-only", "no").start().unwrap();
    replica.wait_until_replicating(primary, TEST_TIMEOUT).unwrap();
    replica
}

async fn warns(lock: &RedisLock, text: &str) -> bool {
    lock.ping().await.unwrap();
    lock.core().warnings().iter().any(|warning| warning.contains(text))
}

#[tokio::test]
async fn a_url_that_names_a_writable_replica_works_only_if_it_acknowledges_that() {
    let primary = Redis::start().unwrap();
    let replica = replica_of(&primary);
    assert!(warns(&client(&replica, ""), "is a replica").await);
    holder(&client(&replica, "acknowledge=replica"), "k", Mode::Exclusive).await;
}

#[tokio::test]
async fn renewals_fail_once_the_awaited_replica_is_promoted() {
    let primary = Redis::start().unwrap();
    let replica = replica_of(&primary);
    let lock = client(&primary, "wait_replicas=1&wait_timeout=10s");
    let mut holder = holder(&lock, "k", Mode::Exclusive).await;
    // On one client, the second renewal would time out behind the first one's `WAIT`.
    let mut batch = hold_batch(&client(&primary, "wait_replicas=1&wait_timeout=2s")).await;
    assert_eq!(count_renewed(&mut batch, TEST_TIMEOUT).await, batch.len());
    run_command(&replica, &["REPLICAOF", "NO", "ONE"]);
    tokio::time::sleep(ms(5)).await;
    run_command(&primary, &["DEL", "lockkit:batch-0"]);
    let renewals =
        join_all(batch.iter_mut().map(|holder| holder.renew(Deadline::after(TEST_TIMEOUT)))).await;
    let are_unconfirmed = renewals[1..].iter().all(Result::is_err);
    assert!(are_unconfirmed, "the old primary renewed the claims of a batch: {renewals:?}");
    let is_gone = matches!(renewals[0], Ok(Renewal::Gone));
    assert!(is_gone, "the unconfirmed renewals hid a lost claim: {renewals:?}");
    holder.renew(Deadline::after(ms(1_200))).await.expect_err("the old primary renewed the claim");
}

#[tokio::test]
async fn replicas_that_grants_do_not_wait_for_cause_a_warning() {
    let primary = Redis::start().unwrap();
    let warned = async |params| warns(&client(&primary, params), "asynchronous").await;
    assert!(!warned("").await);
    let _first = replica_of(&primary);
    assert!(warned("").await, "no warning about asynchronous replication");
    assert!(!warned("wait_replicas=1").await);
    let _second = replica_of(&primary);
    assert!(warned("wait_replicas=1").await);
}

#[tokio::test]
async fn concurrent_renewals_share_a_wait_for_replicas() {
    let primary = Redis::start().unwrap();
    let _replica = replica_of(&primary);
    let proxied = Proxied::new(primary);
    let lock = proxied.client("wait_replicas=1&wait_timeout=10s");
    let mut holders = Vec::new();
    for n in 0..50 {
        holders.push(holder(&lock, &n.to_string(), Mode::Exclusive).await);
    }
    let waits = proxied.proxy.rule(Rule::requests("WAIT"));
    let renewed = futures_util::future::join_all(holders.iter_mut().map(renews)).await;
    assert_eq!(renewed, [true; 50]);
    assert!((1..25).contains(&waits.count()), "{} WAIT commands", waits.count());
}
