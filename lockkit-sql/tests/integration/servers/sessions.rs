//! Locks under unusual server and session settings, and alongside other database users.

use std::time::Duration;

use conformance_tests::assert_not_reentrant;
use conformance_tests::servers::{MariaDb, Postgres};
use lockkit_core::{LockExt, Request, Settings};
use lockkit_sql::{SqlLock, SqlOptions, Strategy};

use crate::common::server::*;

fn servers_with_unusual_settings() -> [Db; 2] {
    let postgres = Postgres::builder()
        .set("timezone", "Pacific/Kiritimati")
        .set("default_transaction_isolation", "serializable")
        .set("bytea_output", "escape")
        .set("standard_conforming_strings", "off")
        .set("idle_in_transaction_session_timeout", "500");
    let mariadb = MariaDb::builder()
        .set("default-time-zone", "+13:00")
        .set("transaction-isolation", "SERIALIZABLE")
        .set("collation-server", "latin1_swedish_ci")
        .set("character-set-server", "latin1")
        .set("sql-mode", "ORACLE,TRADITIONAL,PAD_CHAR_TO_FULL_LENGTH,SIMULTANEOUS_ASSIGNMENT");
    [Db::Postgres(postgres.start().unwrap()), Db::MariaDb(mariadb.start().unwrap())]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_work_with_unusual_server_settings() {
    for db in servers_with_unusual_settings() {
        for strategy in ["table", "version", "for-update", "advisory"] {
            let clients: Vec<_> =
                (0..4).map(|_| db.client(&format!("strategy={strategy}&poll_max=150ms"))).collect();
            // Hold the lock for longer than `idle_in_transaction_session_timeout`.
            let held = grant(&clients[0], KEY).await;
            tokio::time::sleep(Duration::from_millis(700)).await;
            for other in &clients {
                assert!(
                    other.try_acquire(generous_request(KEY)).await.unwrap().is_none(),
                    "{strategy}"
                );
            }
            held.release().await.unwrap();
            let mut tasks = tokio::task::JoinSet::new();
            for lock in clients {
                tasks.spawn(async move {
                    for _ in 0..10 {
                        grant(&lock, KEY).await.release().await.unwrap();
                    }
                });
            }
            tasks.join_all().await;
            let names =
                ["Job", "job", "JOB", "job ", "job\t", "straße", "strasse", "é", "e\u{301}"];
            // `for-update` and `advisory` need one connection per held lock.
            let lock = db.client(&format!("strategy={strategy}&pool={}", names.len()));
            let mut held = Vec::new();
            for name in names {
                held.push(lock.try_acquire(generous_request(name)).await.unwrap().expect(name));
            }
            for guard in held {
                guard.release().await.unwrap();
            }
        }
    }
}

/// Case MY-08 in `conformance-tests/CASES.md`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expiry_is_independent_of_the_session_time_zone() {
    let server = MariaDb::start().unwrap();
    let held = hold(&client(&server.url()), KEY).await;
    for zone in ["+05:00", "-11:00"] {
        let options: sqlx::mysql::MySqlConnectOptions = server.url().parse().unwrap();
        let pool = sqlx::MySqlPool::connect_lazy_with(options.timezone(zone.to_owned()));
        let settings = Settings::default();
        let other = SqlLock::from_mysql_pool(&pool, settings, SqlOptions::default()).unwrap();
        assert!(other.try_acquire(generous_request(KEY)).await.unwrap().is_none(), "{zone}");
        let own = grant(&other, "another").await;
        let default_zone = client(&server.url());
        assert!(
            default_zone.try_acquire(generous_request("another")).await.unwrap().is_none(),
            "{zone}"
        );
        own.release().await.unwrap();
    }
    assert!(held.is_held());
}

/// The acquire fails as "unavailable", and the client recovers once the row is unlocked.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acquire_times_out_on_a_row_locked_by_the_application() {
    use sqlx::Executor as _;
    let server = Postgres::start().unwrap();
    let lock = client(&server.url());
    grant(&lock, KEY).await.release().await.unwrap();
    let pool = sqlx::PgPool::connect(&server.url()).await.unwrap();
    let mut transaction = pool.begin().await.unwrap();
    transaction.execute("SELECT 1 FROM lockkit_claims FOR UPDATE").await.unwrap();
    let request = Request::new(KEY).timeout(Duration::from_millis(1500));
    let error = lock.acquire(request).await.unwrap_err();
    assert_eq!(error.reason(), "unavailable", "{error}");
    transaction.rollback().await.unwrap();
    grant(&lock, KEY).await.release().await.unwrap();
}

/// The client opens its own connections instead of borrowing from the application's pool.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_survive_an_exhausted_application_pool() {
    for db in Db::start_both() {
        for strategy in [Strategy::Table, Strategy::Version] {
            let mut settings = Settings::default();
            settings.ttl = Duration::from_secs(3);
            settings.op_timeout = Some(Duration::from_secs(2));
            let mut options = SqlOptions::default();
            options.strategy = strategy;
            let [lock, twin] = match &db {
                Db::Postgres(server) => {
                    let pool = sqlx::postgres::PgPoolOptions::new().max_connections(1);
                    let pool = pool.connect(&server.url()).await.unwrap();
                    std::mem::forget(pool.acquire().await.unwrap());
                    [(); 2].map(|()| {
                        let settings = settings.clone();
                        let options = options.clone();
                        SqlLock::from_postgres_pool(&pool, settings, options).unwrap()
                    })
                }
                Db::MariaDb(server) => {
                    let pool = sqlx::mysql::MySqlPoolOptions::new().max_connections(1);
                    let pool = pool.connect(&server.url()).await.unwrap();
                    std::mem::forget(pool.acquire().await.unwrap());
                    [(); 2].map(|()| {
                        let settings = settings.clone();
                        let options = options.clone();
                        SqlLock::from_mysql_pool(&pool, settings, options).unwrap()
                    })
                }
            };
            assert_not_reentrant([&lock, &twin], KEY).await;
            let held = hold(&lock, KEY).await;
            tokio::time::sleep(Duration::from_millis(3500)).await;
            assert!(held.is_held(), "{:?}", held.loss());
            held.release().await.unwrap();
        }
    }
}

/// Each acquire adopts the connection attempt of the previous one, which timed out, instead of
/// starting again. Case PG-13 in `conformance-tests/CASES.md`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handshake_slower_than_the_timeout_eventually_completes() {
    let server = Db::Postgres(Postgres::start().unwrap());
    // Create the table first, so that the slow client needs no round trips for it.
    grant(&client(&server.url()), KEY).await.release().await.unwrap();
    let (proxy, url) = server.start_proxy();
    proxy.delay_handshakes(Duration::from_millis(700));
    let lock = client(&url);
    let mut failures = 0;
    let guard = loop {
        // The timeout covers a request on an open connection, but not the handshake.
        let request = Request::new(KEY).timeout(Duration::from_millis(500));
        match lock.acquire(request).await {
            Ok(guard) => break guard,
            Err(error) => {
                failures += 1;
                assert!(failures < 50, "every attempt failed: {error}");
            }
        }
    };
    assert!(failures > 0, "the handshake should outlast the first timeout");
    guard.release().await.unwrap();
}
