//! `advisory` behind `PgBouncer`, with `pool_mode=session` declared truthfully and falsely.

use std::time::Duration;

use conformance_tests::servers::{Framing, PgBouncer, Postgres, Program, Proxy, Toward, until};
use lockkit_core::{DistributedLock, Error, LockExt, LossReason};
use lockkit_sql::SqlLock;
use sqlx::postgres::PgConnectOptions;
use sqlx::{ConnectOptions as _, Connection as _, PgConnection};

use super::helpers::{TTL, WAIT_TIMEOUT, connect, request};
use crate::common::server::{KEY, assert_lost_within, contended_request, grant};

const SESSION_MODE: &str = "pool_mode = session";

fn declared(url: &str) -> SqlLock {
    connect(url, "strategy=advisory&pool_mode=session&op_timeout=5s")
}

async fn open(url: &str) -> PgConnection {
    url.parse::<PgConnectOptions>().unwrap().extra_float_digits(None).connect().await.unwrap()
}

/// Makes the pooler open `count` server connections, and leaves them idle.
async fn fill_pool(pooler: &PgBouncer, count: usize) {
    let mut connections = Vec::new();
    for _ in 0..count {
        let mut connection = open(&pooler.url()).await;
        sqlx::raw_sql("BEGIN").execute(&mut connection).await.unwrap();
        connections.push(connection);
    }
    for mut connection in connections {
        sqlx::raw_sql("COMMIT").execute(&mut connection).await.unwrap();
        connection.close().await.unwrap();
    }
}

fn wait_for_locks(server: &Postgres, condition: &str, expected: usize) {
    let query = format!("SELECT 1 FROM pg_locks WHERE locktype = 'advisory' AND {condition}");
    until(condition, WAIT_TIMEOUT, || Ok(server.sql(&query)?.len() == expected)).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn advisory_works_in_session_mode() {
    let server = Postgres::start().unwrap();
    let pooler = PgBouncer::start(&server, SESSION_MODE).unwrap();
    let error = connect(&pooler.url(), "strategy=advisory&op_timeout=5s").ping().await.unwrap_err();
    assert!(matches!(error, Error::Unsupported(_)), "{error:?}");
    assert!(error.to_string().contains("`pool_mode=session`"), "{error}");

    // The parameter has no effect on a direct connection.
    let [holder, waiter, direct] = [pooler.url(), pooler.url(), server.url()].map(|u| declared(&u));
    let first = holder.acquire(request()).await.unwrap();
    for rival in [&waiter, &direct] {
        assert!(rival.try_acquire(contended_request(KEY)).await.unwrap().is_none(), "two holders");
    }
    let waiting = tokio::spawn(waiter.acquire(contended_request(KEY).shared()));
    wait_for_locks(&server, "NOT granted", 1);
    tokio::time::sleep(TTL + Duration::from_millis(200)).await;
    assert!(first.is_held(), "{:?}", first.loss());
    first.release().await.unwrap();
    let second = waiting.await.unwrap().unwrap();
    assert!(second.fence() > first.fence());
    second.release().await.unwrap();
    wait_for_locks(&server, "granted", 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disconnected_holder_frees_its_key() {
    let server = Postgres::start().unwrap();
    let pooler = PgBouncer::start(&server, SESSION_MODE).unwrap();
    let proxy = Proxy::start_framed(pooler.address(), Framing::Raw).unwrap();
    let url = pooler.url().replace(&pooler.address().to_string(), &proxy.address().to_string());
    // The TTL is longer than the rival's timeout, so only the disconnect can free the key.
    let request = contended_request(KEY).ttl(Duration::from_secs(60));
    let _guard = declared(&url).acquire(request).await.unwrap();
    drop(proxy);
    grant(&declared(&pooler.url()), KEY).await.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_server_connection_is_enough_once_the_table_exists() {
    let server = Postgres::start().unwrap();
    declared(&server.url()).ping().await.unwrap();
    let pooler = PgBouncer::start(&server, "pool_mode = session\ndefault_pool_size = 1").unwrap();
    let client = connect(&pooler.url(), "strategy=advisory&pool_mode=session&op_timeout=1s");
    grant(&client, KEY).await.release().await.unwrap();
}

/// The pooler is idle, so it may return the same server connection every time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_false_declaration_is_refused() {
    let server = Postgres::start().unwrap();
    for (settings, spare_connections) in [
        ("", 0),
        ("", 3),
        ("default_pool_size = 1", 0),
        ("server_round_robin = 1", 2),
        ("server_round_robin = 1", 5),
        ("server_reset_query_always = 1", 0),
        ("pool_mode = statement", 0),
        ("pool_mode = session\nserver_reset_query =", 0),
        ("pool_mode = session\nserver_reset_query = DEALLOCATE ALL", 0),
    ] {
        let pooler = PgBouncer::start(&server, settings).unwrap();
        fill_pool(&pooler, spare_connections).await;
        let client = declared(&pooler.url());
        for _ in 0..2 {
            let error = client.try_acquire(contended_request(KEY)).await.expect_err(settings);
            assert!(matches!(error, Error::Configuration(_)), "{settings}: {error:?}");
            assert!(error.to_string().contains("`pool_mode=session` is set"), "{error}");
        }
    }
}

/// Two clients that have tested the declaration before the pooler changed to transaction mode.
struct ChangedMode {
    holder: SqlLock,
    rival: SqlLock,
    pooler: PgBouncer,
    /// Between the pooler and the server.
    proxy: Proxy,
    server: Postgres,
}

impl ChangedMode {
    /// Leaves the pooler with one server session, which `holder` has reserved. It returns to the
    /// pool after the holder's next request, and then serves every client.
    async fn start() -> Self {
        let server = Postgres::start().unwrap();
        // A client that creates the table occupies a second server session.
        declared(&server.url()).ping().await.unwrap();
        let proxy = Proxy::start_framed(server.address(), Framing::Raw).unwrap();
        let settings = format!(
            "{SESSION_MODE}\nadmin_users = postgres\n[databases]\npostgres = host=127.0.0.1 port={}",
            proxy.port()
        );
        let pooler = PgBouncer::start(&server, &settings).unwrap();
        let [holder, rival] = [(); 2].map(|()| declared(&pooler.url()));
        holder.ping().await.unwrap();
        rival.ping().await.unwrap();
        pooler_command(&pooler, "SET pool_mode = 'transaction'");
        // The rival's session returns to the pool, where the smaller limit closes it.
        rival.ping().await.unwrap();
        pooler_command(&pooler, "SET default_pool_size = 1");
        proxy.wait_until_open(1, WAIT_TIMEOUT).unwrap();
        Self { holder, rival, pooler, proxy, server }
    }
}

/// The rival's requests fail in the holder's session. The pooler ends that session if the rival
/// disconnects before the end of the response, which the proxy separates from the error.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_to_transaction_mode_does_not_admit_a_second_holder() {
    let changed = ChangedMode::start().await;
    let request = contended_request(KEY).ttl(Duration::from_secs(120));
    let _guard = changed.holder.try_acquire(request).await.unwrap().expect("the key is free");

    changed.proxy.throttle(Toward::Client, Duration::from_micros(500));
    // The first call starts with a connection that has reserved another session.
    for _ in 0..2 {
        let second = changed.rival.try_acquire(contended_request(KEY)).await;
        assert!(!matches!(second, Ok(Some(_))), "two holders");
        let locks = changed.server.sql("SELECT 1 FROM pg_locks WHERE locktype = 'advisory'");
        assert_eq!(locks.unwrap().len(), 1, "the rival ended the holder's session");
        assert!(matches!(second, Err(Error::Configuration(_))), "{second:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_loses_its_lock_when_a_renewal_runs_in_another_session() {
    let changed = ChangedMode::start().await;
    let guard = changed.holder.try_acquire(request()).await.unwrap().expect("the key is free");
    // Another application occupies the session that holds the lock.
    let mut application = open(&changed.pooler.url()).await;
    sqlx::raw_sql("BEGIN").execute(&mut application).await.unwrap();
    pooler_command(&changed.pooler, "SET default_pool_size = 2");
    assert_lost_within(&guard, TTL).await;
    let lost = guard.lost().await;
    assert!(!matches!(lost.reason, LossReason::Expired { .. }), "no renewal ran: {lost}");
}

fn pooler_command(pooler: &PgBouncer, command: &str) {
    let psql = Program { name: "psql", package: "postgresql-client" };
    let console = format!("postgres://postgres@{}/pgbouncer", pooler.address());
    psql.run(&["--no-psqlrc", "--command", command, &console]).unwrap();
}
