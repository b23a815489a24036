//! Concurrent requests to one primary share a round trip.

use std::time::Duration;

use conformance_tests::eventually;
use conformance_tests::servers::{Proxy, Redis, Toward};
use futures_util::future::join_all;
use lockkit_core::{
    Attempt, BootInstant, Claim, Contender, Deadline, DistributedLock, Key, LockExt, Mode,
    Released, Renewal, Stage,
};
use lockkit_redis::RedisLock;
use tokio::task::JoinSet;

use crate::helpers::single_server::{TEST_TIMEOUT, client, client_at, exists, run_command};

const TTL: Duration = Duration::from_secs(600);

/// Holds the keys `0`, `1` and so on. Each is renewed once, which stores its fencing token.
async fn hold(client: &RedisLock, count: usize) -> Vec<Box<dyn Contender>> {
    let mut holders = Vec::new();
    for n in 0..count {
        let key = Key::new(n.to_string()).unwrap();
        let mut holder = client.contend(Claim::new(key, Mode::Exclusive, TTL));
        let attempt = holder.attempt(Stage::Try, Deadline::after(TEST_TIMEOUT)).await.unwrap();
        assert!(matches!(attempt, Attempt::Granted { .. }), "{attempt:?}");
        assert!(matches!(
            holder.renew(Deadline::after(TEST_TIMEOUT)).await,
            Ok(Renewal::Extended(_))
        ));
        holders.push(holder);
    }
    holders
}

/// Renews all claims concurrently. Returns whether each was extended, or `None` after an error.
pub(crate) async fn renew_all(
    holders: Vec<Box<dyn Contender>>,
    timeout: Duration,
) -> Vec<Option<bool>> {
    let mut tasks = JoinSet::new();
    for (index, mut holder) in holders.into_iter().enumerate() {
        tasks.spawn(async move {
            let renewal = holder.renew(Deadline::after(timeout)).await.ok();
            (index, renewal.map(|renewal| matches!(renewal, Renewal::Extended(_))))
        });
    }
    let mut results = tasks.join_all().await;
    results.sort_unstable();
    results.into_iter().map(|(_, extended)| extended).collect()
}

pub(crate) fn remaining_ttl(node: &Redis, key: &str) -> Duration {
    let millis = node.command(&["PTTL", &format!("lockkit:{key}")]).unwrap().number().unwrap();
    Duration::from_millis(millis.try_into().unwrap())
}

pub(crate) fn script_calls(node: &Redis) -> usize {
    let stats = node.info("cmdstat_evalsha").unwrap().unwrap_or_default();
    stats.split(['=', ',']).nth(1).map_or(0, |n| n.parse().unwrap())
}

#[tokio::test]
async fn concurrent_renewals_share_a_script_call() {
    const CLAIMS: usize = 100;
    for params in ["", "fences=false", "fair=true"] {
        let server = Redis::start().unwrap();
        let holders = hold(&client(&server, params), CLAIMS).await;
        run_command(&server, &["PEXPIRE", "lockkit:7", "60000"]);
        run_command(&server, &["CONFIG", "RESETSTAT"]);
        assert_eq!(renew_all(holders, TEST_TIMEOUT).await, [Some(true); CLAIMS]);
        assert!(remaining_ttl(&server, "7") > TTL / 2, "`{params}`: not extended");
        let calls = script_calls(&server);
        assert!(calls <= CLAIMS / 2, "`{params}`: {calls} script calls for {CLAIMS} renewals");
    }
}

#[tokio::test]
async fn a_batch_neither_restores_a_claim_nor_extends_a_rival() {
    let server = Redis::start().unwrap();
    let holders = hold(&client(&server, ""), 5).await;
    run_command(&server, &["DEL", "lockkit:1", "lockkit:3"]);
    let rival = format!("{}:f:1:", "a".repeat(32));
    run_command(&server, &["SET", "lockkit:2", &rival, "PX", "60000"]);
    run_command(&server, &["RPUSH", "lockkit:3", "not a lock"]);
    let extended = renew_all(holders, TEST_TIMEOUT).await;
    assert_eq!(extended, [true, false, false, false, true].map(Some));
    assert!(!exists(&server, "lockkit:1"));
    assert!(remaining_ttl(&server, "2") < TTL / 2, "extended the rival's claim");
}

#[tokio::test]
async fn a_late_response_does_not_extend_the_lease() {
    let server = Redis::start().unwrap();
    let proxy = Proxy::start(server.address()).unwrap();
    let client = client_at(&format!("redis://{}", proxy.address()));
    let [mut a, mut b] = hold(&client, 2).await.try_into().unwrap();
    let mut renew = async || {
        tokio::try_join!(
            a.renew(Deadline::after(TEST_TIMEOUT)),
            b.renew(Deadline::after(TEST_TIMEOUT))
        )
    };
    // The first batch may have to load its script.
    renew().await.unwrap();
    run_command(&server, &["PEXPIRE", "lockkit:0", "60000"]);
    proxy.hold(Toward::Client);
    let (renewals, executed_by) = tokio::join!(renew(), async {
        eventually(TEST_TIMEOUT, "the renewal", || remaining_ttl(&server, "0") > TTL / 2).await;
        let now = BootInstant::now();
        proxy.pass(Toward::Client);
        now
    });
    let Ok((Renewal::Extended(lease), _)) = renewals else { panic!("{renewals:?}") };
    assert!(lease.sent < executed_by, "the lease outlasts the claim");
}

/// A cluster with one shard can be used with a `redis:` URL.
#[tokio::test]
async fn claims_are_renewed_individually_if_the_server_rejects_the_batch() {
    let server = Redis::builder().set("cluster-enabled", "yes").start().unwrap();
    let slots: Vec<_> = (0..16384).map(|slot: u16| slot.to_string()).collect();
    let slots = slots.iter().map(String::as_str);
    run_command(&server, &["CLUSTER", "ADDSLOTS"].into_iter().chain(slots).collect::<Vec<_>>());
    let is_up = || run_command(&server, &["CLUSTER", "INFO"]).text().contains("cluster_state:ok");
    eventually(TEST_TIMEOUT, "the cluster is up", is_up).await;
    let holders = hold(&client(&server, ""), 10).await;
    assert_eq!(renew_all(holders, TEST_TIMEOUT).await, [Some(true); 10]);
    assert!(server.info("errorstat_CROSSSLOT").unwrap().is_some(), "no batch was sent");
}

/// Makes the first attempts for the keys `0`, `1` and so on at once. The first four go individually.
async fn attempt_all(
    client: &RedisLock,
    count: usize,
) -> (Vec<Box<dyn Contender>>, Vec<Option<bool>>) {
    let claim = |n: usize| Claim::new(Key::new(n.to_string()).unwrap(), Mode::Exclusive, TTL);
    let mut claims: Vec<_> = (0..count).map(|n| client.contend(claim(n))).collect();
    let attempts = join_all(
        claims.iter_mut().map(|claim| claim.attempt(Stage::First, Deadline::after(TEST_TIMEOUT))),
    )
    .await;
    let granted =
        |attempt: lockkit_core::Result<_>| Some(matches!(attempt.ok()?, Attempt::Granted { .. }));
    (claims, attempts.into_iter().map(granted).collect())
}

#[tokio::test]
async fn a_batch_releases_only_its_own_claims_and_leaves_notifications_to_the_individual_release() {
    let server = Redis::start().unwrap();
    // Without fencing tokens, a value stays as `SET` stored it.
    let holder = client(&server, "fences=false");
    let (mut claims, granted) = attempt_all(&holder, 10).await;
    assert_eq!(granted, [Some(true); 10]);
    assert_eq!(holder.core().batched_requests(), 6);
    run_command(&server, &["SET", "lockkit:5", "a rival"]);
    run_command(&server, &["DEL", "lockkit:6"]);
    run_command(&server, &["RPUSH", "lockkit:6", "not a lock"]);
    let value = || run_command(&server, &["GET", "lockkit:7"]).text();
    let initial = value();
    let waiter = tokio::spawn(client(&server, "").acquire("7"));
    eventually(TEST_TIMEOUT, "the waiter requests a notification", || value() != initial).await;

    let released =
        join_all(claims.iter_mut().map(|claim| claim.release(Deadline::after(TEST_TIMEOUT)))).await;
    let missing: Vec<_> =
        (0..10).filter(|n| !matches!(released[*n], Ok(Released::Freed))).collect();
    assert_eq!(missing, [5, 6], "the claims that were gone");
    assert!(exists(&server, "lockkit:5") && exists(&server, "lockkit:6"), "deleted a rival's key");
    assert_eq!(holder.core().batched_requests(), 6 + 3);
    assert!(server.info("cmdstat_publish").unwrap().is_some(), "the waiter was not notified");
    waiter.await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test]
async fn a_key_that_the_server_rejects_fails_only_its_own_member() {
    let allowed = "app on >pw ~lockkit:[0-35-9] &* +@all";
    let server = Redis::builder().user(allowed).start().unwrap();
    let client = client_at(&format!("redis://app:pw@{}", server.address()));
    let (_claims, granted) = attempt_all(&client, 8).await;
    assert_eq!(granted, [0, 1, 2, 3, 4, 5, 6, 7].map(|n| (n != 4).then_some(true)));
    assert_eq!(client.core().batched_requests(), 3);
}
