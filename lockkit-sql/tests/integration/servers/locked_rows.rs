//! A row that another transaction has locked, as after a `DELETE` without a commit in a console.

use std::time::Duration;

use conformance_tests::eventually;
use conformance_tests::servers::{MariaDb, PgBouncer, Postgres};
use lockkit_core::{LockExt, Request};
use lockkit_sql::SqlLock;
use tokio::task::JoinSet;

use crate::common::server::*;

const POOL: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(20);

/// Counts the statements that wait for a row.
fn waiting_statements(db: &Db) -> usize {
    db.sql(match db {
        Db::Postgres(_) => "SELECT pid FROM pg_stat_activity WHERE wait_event_type = 'Lock'",
        Db::MariaDb(_) => {
            "SELECT id FROM information_schema.processlist \
             WHERE id <> CONNECTION_ID() AND info LIKE '%lockkit%'"
        }
    })
    .len()
}

/// Keeps trying [`KEY`]. Each try is abandoned before the server has ended its wait, and is then released.
async fn keep_trying(lock: SqlLock) {
    loop {
        let request = Request::new(KEY).op_timeout(Duration::from_millis(300));
        assert!(!matches!(lock.try_acquire(request).await, Ok(Some(_))), "the row is not locked");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn assert_one_connection(db: &Db, url: &str, strategy: &str, table: &str) {
    let lock = client(&format!("{url}?strategy={strategy}&pool={POOL}"));
    warm_up(&lock, generous_request(KEY)).await;
    let console = db.begin(&format!("DELETE FROM {table} WHERE name = '{KEY}'")).await;

    // The server ends this wait, so the client knows of the lock however loaded the machine is.
    let first = lock.try_acquire(generous_request(KEY)).await;
    assert!(first.is_err_and(|error| error.is_retryable()));
    let mut tries = JoinSet::new();
    for _ in 0..POOL * 4 {
        tries.spawn(keep_trying(lock.clone()));
    }
    for n in 0..10 {
        tokio::time::sleep(Duration::from_millis(150)).await;
        let waiting = waiting_statements(db);
        assert!(waiting <= 1, "{url}, {strategy}: one row occupies {waiting} connections");
        grant(&lock, &format!("other:{n}")).await.release().await.unwrap();
    }
    assert!(tries.try_join_next().is_none(), "a try has succeeded");

    tries.shutdown().await;
    drop(console);
    lock.acquire(generous_request(KEY).timeout(TIMEOUT * 3))
        .await
        .unwrap()
        .release()
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_locked_row_occupies_one_postgres_connection() {
    let server = Postgres::start().unwrap();
    let pooler = PgBouncer::start(&server, "").unwrap();
    let db = Db::Postgres(server);
    assert_one_connection(&db, &db.url(), "version", "lockkit_versions").await;
    assert_one_connection(&db, &pooler.url(), "table", "lockkit_claims").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_locked_row_occupies_one_mysql_connection() {
    let db = Db::MariaDb(MariaDb::start().unwrap());
    assert_one_connection(&db, &db.url(), "table", "lockkit_claims").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sweep_skips_a_locked_row() {
    for db in Db::start_both() {
        let lock = db.client("");
        for key in ["a", "b", "c"] {
            grant(&lock, key).await.release().await.unwrap();
        }
        db.sql("UPDATE lockkit_claims SET since = since - 60000000");
        let _console = db.begin("DELETE FROM lockkit_claims WHERE name = 'b'").await;

        // A client sweeps after its first grant.
        let _held = grant(&db.client(""), "held").await;
        let unused = || db.sql("SELECT 1 FROM lockkit_claims WHERE name IN ('a', 'c')").len();
        eventually(TIMEOUT, "the other rows are swept", || unused() == 0).await;
    }
}
