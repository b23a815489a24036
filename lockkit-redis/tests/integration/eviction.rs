//! Servers with a `volatile-` policy, which evict the keys of held locks when they fill up.

use std::num::NonZeroU32;
use std::time::Duration;

use conformance_tests::eventually;
use conformance_tests::servers::{Cluster, Nodes, Redis, RedisBuilder, Sentinels};
use lockkit_core::{DistributedLock, Error, Guard, Key, LockExt, Mode, Request, Which};
use lockkit_redis::RedisLock;

use crate::faults::permissions::documented_commands;
use crate::helpers::multi_server::{
    PROMPTLY, SLOW_POLLS, renewed, spawn_waiter, stores_claim, wait_for_event,
};
use crate::helpers::single_server::*;

const ROOMY: u64 = 1 << 30;
const TTL: Duration = Duration::from_secs(3);
const TWO: NonZeroU32 = NonZeroU32::new(2).unwrap();

/// The URL parameters of a kind of claim, its request, and how many such claims hold the key.
type Kind = (&'static str, fn(Request) -> Request, usize);

const PLAIN: Kind = ("", |request| request, 1);
const SHARED: Kind = ("", Request::shared, 2);
const KINDS: [Kind; 7] = [
    PLAIN,
    SHARED,
    ("", |request| request.permit(TWO), 2),
    ("fences=false", |request| request, 1),
    ("fair=true", |request| request, 1),
    ("layout=hash", |request| request, 1),
    ("stored_reentrancy=true", |request| request.owner("a:1:b"), 2),
];

pub(crate) fn evicting() -> RedisBuilder {
    Redis::builder().max_memory(ROOMY, "volatile-lru")
}

fn connect_to(url: &str, params: &str) -> RedisLock {
    client_at(&format!("{url}?{params}"))
}

fn client(server: &Redis, params: &str) -> RedisLock {
    connect_to(&format!("redis://{}", server.address()), params)
}

fn stored_keys(server: &Redis, pattern: &[u8]) -> usize {
    server.command(&[b"KEYS", pattern]).unwrap().members().len()
}

/// Counts the records and their indexes.
fn records(server: &Redis) -> usize {
    stored_keys(server, b"*\xFFrecord*") + stored_keys(server, b"*\xFFexpiries*")
}

fn set_max_memory(servers: &[&Redis], bytes: u64) {
    for server in servers {
        run_command(server, &["CONFIG", "SET", "maxmemory", &bytes.to_string()]);
    }
}

/// Leaves the servers above their limit, so that they evict each key with a TTL before every command.
async fn fill(servers: &[&Redis]) {
    set_max_memory(servers, 1);
    let is_evicted = |server: &&Redis| stored_keys(server, b"lockkit:[^\xFF]*") == 0;
    eventually(TEST_TIMEOUT, "the eviction", || servers.iter().all(is_evicted)).await;
}

pub(crate) async fn evict(servers: &[&Redis]) {
    fill(servers).await;
    set_max_memory(servers, ROOMY);
}

async fn expect_no_records(servers: &[&Redis]) {
    let are_gone = || servers.iter().all(|server| records(server) == 0);
    eventually(TEST_TIMEOUT, "the records are removed", are_gone).await;
}

async fn listed(lock: &RedisLock, prefix: &str) -> Vec<String> {
    let mut names = Vec::new();
    let mut from = None;
    loop {
        let page = lock.list(prefix, from.as_ref()).await.unwrap();
        names.extend(page.keys.iter().map(|key| key.as_str().to_owned()));
        from = page.next;
        if from.is_none() {
            return names;
        }
    }
}

/// Evicts the claims before each operation.
async fn check_life_cycle(url: &str, servers: &[&Redis], (params, configure, count): Kind) {
    let connect = || connect_to(url, &format!("{SLOW_POLLS}&{params}"));
    let rival = connect();
    let request = || configure(long_lived("k")).label("a:label");
    let mut guards = Vec::new();
    for _ in 0..count {
        let holder = connect();
        guards.push(must_acquire(&holder, request()).await);
        // Redlock returns before its last instance has stored the claim.
        holder.ping().await.unwrap();
    }
    let key = Key::new("k").unwrap();
    let before = rival.inspect(&key).await.unwrap().unwrap();
    let check_holder = async || {
        let found = connect().inspect(&key).await.unwrap().expect("an evicted lock is held");
        assert_eq!(
            (found.mode, found.holders, found.token, found.fence, &found.label),
            (before.mode, count, before.token, before.fence, &before.label),
            "{params}"
        );
        assert!(listed(&connect(), "k").await.contains(&"k".to_owned()), "{params}");
        assert!(listed(&rival, "record").await.is_empty());
    };

    evict(servers).await;
    check_holder().await;
    let is_permit = matches!(before.mode, Mode::Permit { .. });
    let conflicting = if is_permit { request() } else { long_lived("k") };
    assert_busy(&rival, conflicting.clone(), "its key was evicted").await;
    check_holder().await;

    let waiter = spawn_waiter(&rival, conflicting);
    wait_for_waiters(&rival, "k", 1).await;
    for guard in guards {
        evict(servers).await;
        guard.release().await.unwrap();
    }
    let next = strictly_within(5 * PROMPTLY, "the waiter is notified", waiter).await.unwrap();
    assert!(next.fence() > before.fence || next.fence().is_none());

    rival.ping().await.unwrap();
    evict(servers).await;
    assert!(connect().force_release(&key, Which::Token(next.token())).await.unwrap(), "{params}");
    assert!(next.release().await.is_err(), "the forced release had no effect");
    expect_no_records(servers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_claim_survives_with_the_minimal_acl() {
    let commands = documented_commands().join(" +");
    let rule = format!("app on >pw ~lockkit:* &* ~redisson* +lrange +info +scan +{commands}");
    let server = evicting().user(&rule).start().unwrap();
    for kind in KINDS {
        check_life_cycle(&format!("redis://app:pw@{}", server.address()), &[&server], kind).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claims_survive_behind_sentinels() {
    let group = Sentinels::builder().server(evicting()).start().unwrap();
    let url = format!("redis+sentinel://{}/{}", group.hosts(), group.name());
    check_life_cycle(&url, &[group.primary().unwrap()], PLAIN).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claims_survive_in_a_cluster() {
    let cluster = Cluster::builder().server(evicting()).start().unwrap();
    let servers: Vec<_> = cluster.nodes().iter().collect();
    let url = format!("redis+cluster://{}", cluster.hosts());
    for kind in KINDS {
        check_life_cycle(&url, &servers, kind).await;
    }
    check_full_servers(&url, &servers, &KINDS).await;

    // Each slot has its own index.
    let lock = connect_to(&url, "names=raw");
    abandon(&lock, "{tag}:abandoned").await;
    must_acquire(&lock, long_lived("{tag}:other")).await.release().await.unwrap();
    expect_no_records(&servers).await;

    let guard = must_acquire(&lock, Request::new("moving").ttl(TTL)).await;
    let slot = cluster.slot("lockkit:moving").unwrap();
    let migration = cluster.begin_move(slot, (cluster.owner(slot).unwrap() + 1) % 3).unwrap();
    wait_for_renewal(&lock).await;
    migration.move_keys().unwrap();
    wait_for_renewal(&lock).await;
    migration.finish().unwrap();
    guard.release().await.unwrap();
    expect_no_records(&servers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claims_survive_on_redlock_instances() {
    let nodes = Nodes::start_as(3, &evicting()).unwrap();
    let servers: Vec<_> = nodes.iter().collect();
    let url = format!("redlock://{}", nodes.hosts());
    for kind in [PLAIN, SHARED] {
        check_life_cycle(&url, &servers, kind).await;
    }
    check_full_servers(&url, &servers, &[PLAIN, PLAIN, SHARED]).await;
}

async fn wait_for_renewal(lock: &RedisLock) {
    wait_for_event(&mut lock.core().events(), "a renewal", renewed).await;
}

/// Holds one lock of each kind for longer than its TTL, while the servers stay full.
async fn check_full_servers(url: &str, servers: &[&Redis], kinds: &[Kind]) {
    let mut held = Vec::new();
    for (index, (params, configure, _)) in kinds.iter().enumerate() {
        let lock = connect_to(url, params);
        let request = Request::new(format!("k{index}")).ttl(TTL).timeout(TEST_TIMEOUT);
        held.push(must_acquire(&lock, configure(request)).await);
        lock.ping().await.unwrap();
    }
    fill(servers).await;
    tokio::time::sleep(TTL + TTL / 3).await;
    assert!(held.iter().all(Guard::is_held), "a full server cost a lock");
    set_max_memory(servers, ROOMY);

    let rival = connect_to(url, "");
    for guard in held {
        let second = rival.try_acquire(guard.key().as_str()).await;
        assert!(matches!(second, Ok(None) | Err(Error::Configuration(_))), "{second:?}");
        guard.release().await.unwrap();
    }
    expect_no_records(servers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holders_keep_their_locks_on_a_full_server() {
    let server = evicting().start().unwrap();
    check_full_servers(&format!("redis://{}", server.address()), &[&server], &KINDS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_claims_are_recorded_and_their_batched_renewals_restore_them() {
    let server = evicting().start().unwrap();
    let lock = client(&server, "");
    let acquire = |index| must_acquire(&lock, Request::new(format!("k{index}")).ttl(2 * TTL));
    let guards = futures_util::future::join_all((0..200).map(acquire)).await;
    evict(&[&server]).await;
    let are_restored = || stored_keys(&server, b"lockkit:k*") == guards.len();
    eventually(TEST_TIMEOUT, "the renewals restore the keys", are_restored).await;

    for released in futures_util::future::join_all(guards.iter().map(Guard::release)).await {
        released.unwrap();
    }
    assert_eq!(records(&server), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tickets_and_min_hold_survive() {
    let server = evicting().start().unwrap();
    for (params, configure, _) in &KINDS[..KINDS.len() - 1] {
        let lock = client(&server, params);
        let guard = must_acquire(&lock, configure(long_lived("k"))).await;
        evict(&[&server]).await;
        let ticket = guard.detach().await.unwrap();
        evict(&[&server]).await;
        let resumed = client(&server, params).resume(&ticket).await.unwrap();
        assert_eq!(resumed.fence(), guard.fence());
        evict(&[&server]).await;
        assert!(lock.resume(&ticket).await.is_err(), "the ticket was accepted again");
        resumed.release().await.unwrap();
        expect_no_records(&[&server]).await;
    }

    let lock = client(&server, "");
    let request = Request::new("k").ttl(TTL / 3).min_hold(Duration::from_secs(60));
    must_acquire(&lock, request).await.release().await.unwrap();
    evict(&[&server]).await;
    tokio::time::sleep(TTL / 2).await;
    assert_busy(&client(&server, ""), long_lived("k"), "`min_hold` has not ended").await;
}

/// LRU can evict either key of a sorted set.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_survive_the_loss_of_one_of_their_keys() {
    let server = evicting().start().unwrap();
    let lock = client(&server, "");
    let guard = must_acquire(&lock, long_lived("k").shared()).await;
    evict(&[&server]).await;
    for key in [&b"lockkit:k"[..], b"lockkit:\xFFinfo{lockkit:k}"] {
        assert_busy(&client(&server, ""), long_lived("k"), "a reader holds it").await;
        assert_eq!(server.command(&[b"DEL", key]).unwrap().number(), Some(1));
    }
    let second = must_acquire(&client(&server, ""), long_lived("k").shared()).await;
    guard.release().await.unwrap();
    second.release().await.unwrap();
    assert_eq!(records(&server), 0);
}

/// Acquires `name` like a holder that crashes, and waits until the claim has expired.
async fn abandon(lock: &RedisLock, name: &str) {
    let request = Request::new(name).min_hold(Duration::from_millis(300)).ttl(PROMPTLY);
    let _ = must_acquire(lock, request).await.release().await;
    tokio::time::sleep(PROMPTLY).await;
    assert!(listed(lock, "").await.is_empty(), "an expired record is listed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_locks_remove_expired_records_and_keep_the_renewed_ones() {
    let server = evicting().start().unwrap();
    let lock = client(&server, "");
    let names: Vec<_> = (0..40).map(|index| format!("once:{index}")).collect();
    futures_util::future::join_all(names.iter().map(|name| abandon(&lock, name))).await;
    let held = must_acquire(&lock, Request::new("held").ttl(TTL)).await;
    tokio::time::sleep(TTL + TTL / 6).await;

    for _ in 0..3 {
        must_acquire(&lock, long_lived("other")).await.release().await.unwrap();
    }
    assert_eq!(stored_keys(&server, b"*\xFFrecord*"), 1, "expired records remain");
    held.release().await.unwrap();
    assert_eq!(records(&server), 0);
}

/// The check of the expired record is due when the key is granted again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sweep_keeps_the_record_of_an_expired_key_that_is_granted_again() {
    let server = evicting().start().unwrap();
    let lock = client(&server, "");
    abandon(&lock, "k").await;

    let (_held, _sweeper) = tokio::join!(
        must_acquire(&lock, long_lived("k")),
        must_acquire(&lock, long_lived("other"))
    );
    evict(&[&server]).await;
    assert_busy(&client(&server, ""), long_lived("k"), "the sweep must keep its record").await;
}

/// Older releases and other libraries use only the base key.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_without_records_share_the_server() {
    let server = evicting().start().unwrap();
    let lock = client(&server, "");
    let rival = client(&server, "");
    let set_nx = || run_command(&server, &["SET", "lockkit:k", "old", "NX", "PX", "60000"]).text();
    let request = || Request::new("k").ttl(TTL).timeout(TEST_TIMEOUT);

    // A forced release on a server that has never evicted a key.
    let guard = must_acquire(&lock, request()).await;
    assert_ne!(set_nx(), "OK");
    run_command(&server, &["DEL", "lockkit:k"]);
    assert_busy(&rival, long_lived("k"), "the holder has not noticed yet").await;
    within(TEST_TIMEOUT, "the holder loses a deleted lock", guard.lost()).await;

    let guard = must_acquire(&rival, request()).await;
    evict(&[&server]).await;
    eventually(TEST_TIMEOUT, "a renewal restores the key", || stores_claim(&server, &guard)).await;
    assert_ne!(set_nx(), "OK");

    // The other client takes the key before the next renewal.
    run_command(&server, &["SET", "lockkit:k", "old", "PX", "60000"]);
    within(TEST_TIMEOUT, "the holder loses an overwritten lock", guard.lost()).await;
    assert_busy(&lock, long_lived("k"), "the other client holds it").await;
    run_command(&server, &["DEL", "lockkit:k"]);
    must_acquire(&lock, request()).await.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_servers_get_no_records_and_no_script() {
    for (bytes, policy) in [(0, "volatile-lru"), (ROOMY, "noeviction")] {
        let server = Redis::builder().max_memory(bytes, policy).start().unwrap();
        let guard = must_acquire(&client(&server, "fences=false"), long_lived("k")).await;
        assert!(run_command(&server, &["GET", "lockkit:k"]).text().contains(":t:"), "{policy}");
        assert_eq!(records(&server), 0, "{policy}");
        guard.release().await.unwrap();
    }
}
