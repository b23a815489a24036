//! A server keeps the session of a commit that hangs, even after its client has disconnected.

use std::time::Duration;

use conformance_tests::servers::{MariaDb, PgBouncer, Postgres, Process};
use futures_util::future::join_all;
use lockkit_core::{LockExt, Request};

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
