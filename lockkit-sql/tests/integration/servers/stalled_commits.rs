//! A server keeps the session of a commit that hangs, even after its client has disconnected.

use std::time::Duration;

use conformance_tests::eventually;
use conformance_tests::servers::{
    Framing, MariaDb, PgBouncer, Postgres, Process, Proxy, Rule, Stale,
};
use futures_util::future::join_all;
use lockkit_core::{DistributedLock, EventKind, LockExt, Request};

use crate::common::server::*;

const POOL: usize = 2;
const ROUNDS: usize = 12;

/// Pauses the synchronous replica while clients keep trying new keys. `sessions` counts the
/// server's sessions whose statement is still running on the table that it is given.
async fn assert_bounded(
    url: &str,
    strategies: &[&str],
    replica: &Process,
    sessions: impl Fn(&str) -> usize,
) {
    let mut clients = Vec::new();
    for (n, strategy) in strategies.iter().enumerate() {
        let table = format!("locks{n}");
        let lock = client(&format!("{url}?strategy={strategy}&table={table}&pool={POOL}"));
        grant(&lock, KEY).await.release().await.unwrap();
        clients.push((strategy, table, lock));
    }
    replica.stop().unwrap();
    for round in 0..ROUNDS {
        let tries = clients.iter().flat_map(|(_, _, lock)| {
            (0..POOL).map(move |n| {
                let request = Request::new(format!("{url} {round} {n}"));
                lock.try_acquire(request.op_timeout(Duration::from_millis(150))).into_future()
            })
        });
        assert!(join_all(tries).await.iter().all(Result::is_err), "a commit did not wait");
    }
    for (strategy, table, _) in &clients {
        let sessions = sessions(table);
        assert!((1..=POOL + 2).contains(&sessions), "{strategy}: {sessions} sessions hang");
    }
    replica.resume().unwrap();
    for (_, _, lock) in &clients {
        grant(lock, KEY).await.release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgres_sessions_stay_within_the_pool() {
    let primary = Postgres::start().unwrap();
    let standby = primary.standby().unwrap();
    primary.make_synchronous(&standby).unwrap();
    let pooler = PgBouncer::start(&primary, "default_pool_size = 100").unwrap();
    let sessions = |table: &str| {
        let waiting = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        primary.sql(&format!("{waiting} AND query LIKE '%{table}%'")).unwrap().len()
    };
    assert_bounded(&primary.url(), &STRATEGIES, standby.process(), sessions).await;
    assert_bounded(&pooler.url(), &STRATEGIES[..3], standby.process(), sessions).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mysql_sessions_stay_within_the_pool() {
    let primary = MariaDb::builder().binary_log().start().unwrap();
    let replica = primary.replica().unwrap();
    primary.make_semi_synchronous(&replica).unwrap();
    let sessions = |table: &str| {
        let others = "SELECT 1 FROM information_schema.processlist WHERE id <> CONNECTION_ID()";
        primary.sql(&format!("{others} AND info LIKE '%{table}%'")).unwrap().len()
    };
    assert_bounded(&primary.url(), &STRATEGIES, replica.process(), sessions).await;
}

/// Starts a primary with a synchronous standby. Also returns the URL of a login that sets another role,
/// and therefore cannot see its own statements.
fn start_with_a_role() -> (Postgres, Postgres, String) {
    let primary = Postgres::start().unwrap();
    primary
        .sql(
            "CREATE ROLE app; GRANT CREATE ON SCHEMA public TO app; \
             CREATE USER rotated IN ROLE app; ALTER ROLE rotated SET role app",
        )
        .unwrap();
    let standby = primary.standby().unwrap();
    primary.make_synchronous(&standby).unwrap();
    let url = format!("postgres://rotated@{}/postgres", primary.address());
    (primary, standby, url)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sessions_of_a_login_that_sets_a_role_stay_within_the_pool() {
    let (primary, standby, url) = start_with_a_role();
    let sessions = |table: &str| {
        let waiting = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        primary.sql(&format!("{waiting} AND query LIKE '%{table}%'")).unwrap().len()
    };
    assert_bounded(&url, &STRATEGIES, standby.process(), sessions).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_login_that_sets_a_role_tells_a_slow_commit_from_a_dead_connection() {
    const TIMEOUT: Duration = Duration::from_secs(60);
    let (primary, standby, _) = start_with_a_role();
    let proxy = Proxy::start_framed(primary.address(), Framing::Raw).unwrap();
    let url = format!("postgres://rotated@{}/postgres?ttl=10m&op_timeout=500ms", proxy.address());
    let lock = client(&url);
    let guard = lock.acquire(Request::new(KEY).timeout(TIMEOUT)).await.unwrap();
    let mut events = lock.core().events();
    let mut has_given_up = || {
        let mut kinds = std::iter::from_fn(|| events.try_recv()).map(|event| event.kind);
        kinds.any(|kind| {
            matches!(kind, EventKind::RenewalFailed { error } if error.to_string().contains("stopped"))
        })
    };

    let sessions = || {
        let own = "SELECT pid FROM pg_stat_activity WHERE usename = 'rotated'";
        primary.sql(own).unwrap()
    };
    let pooled = sessions();

    standby.process().stop().unwrap();
    let probes = proxy.rule(Rule::requests("pg_stat_activity"));
    guard.extend().await.unwrap_err();
    eventually(TIMEOUT, "the client probes twice", || probes.count() >= 2).await;
    standby.process().resume().unwrap();
    eventually(TIMEOUT, "the renewal succeeds", async || guard.extend().await.is_ok()).await;
    assert!(!has_given_up(), "a slow commit was taken for a dead connection");

    // A probe that loses its own connection delays the next one by a share of the long TTL.
    let has_no_probe = || sessions().iter().all(|session| pooled.contains(session));
    eventually(TIMEOUT, "the last probe ends", has_no_probe).await;
    proxy.forget(Stale::Discard);
    guard.extend().await.unwrap_err();
    eventually(TIMEOUT, "the dead connection is given up", has_given_up).await;
    eventually(TIMEOUT, "the renewal succeeds", async || guard.extend().await.is_ok()).await;
}
