//! Missing privileges and other permanent problems are named, and are not "unavailable".

use std::net::SocketAddr;
use std::time::Duration;

use conformance_tests::servers::{MariaDb, PgBouncer, Postgres};
use lockkit_core::support::Finding;
use lockkit_core::{DistributedLock, Error, LockExt};
use tokio::io::{self, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::common::server::*;

const TABLE_PRIVILEGES: [&str; 4] = ["SELECT", "INSERT", "UPDATE", "DELETE"];

fn url_of(user: &str, url: &str) -> String {
    url.replace("postgres@", &format!("{user}@")).replace("root@", &format!("{user}@"))
}

/// Returns what `lockkit doctor` reports about privileges. It stops if the ping fails.
async fn diagnosis(url: &str) -> String {
    let lock = client(url);
    if let Err(error) = lock.ping().await {
        assert!(matches!(error, Error::Permission(_)), "{url}: {error:?}");
        return error.to_string();
    }
    let server = lock.administer().servers().await.unwrap().remove(0);
    server.warnings().filter(|each| each.topic == "privileges").map(Finding::text).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_missing_table_privilege_is_named() {
    for db in Db::start_both() {
        // In MariaDB, every user has all privileges on the database `test`.
        let (owner, setup, qualifier) = match db {
            Db::Postgres(_) => (db.url(), "CREATE USER app", ""),
            Db::MariaDb(_) => (
                db.url().replace("/test", "/locks"),
                "CREATE USER app; CREATE DATABASE locks",
                "locks.",
            ),
        };
        db.sql(setup);
        for strategy in STRATEGIES {
            let table = format!("t_{}", strategy.replace('-', "_"));
            let owner = format!("{owner}?strategy={strategy}&table={table}&op_timeout=5s");
            client(&owner).ping().await.unwrap();
            let table = format!("{qualifier}{table}");
            db.sql(&format!("GRANT {} ON {table} TO app", TABLE_PRIVILEGES.join(", ")));
            if let Db::Postgres(_) = db {
                db.sql("GRANT USAGE, UPDATE ON ALL SEQUENCES IN SCHEMA public TO app");
            }
            let url = url_of("app", &owner);
            assert_eq!(diagnosis(&url).await, "", "{url}");
            for privilege in TABLE_PRIVILEGES {
                db.sql(&format!("REVOKE {privilege} ON {table} FROM app"));
                let found = diagnosis(&url).await;
                let is_needed = (strategy, privilege) != ("version", "DELETE");
                assert_eq!(found.contains(privilege), is_needed, "{url}: {privilege}: {found}");
                db.sql(&format!("GRANT {privilege} ON {table} TO app"));
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn privileges_on_schemas_sequences_and_functions_are_named() {
    let server = Postgres::start().unwrap();
    server.sql("CREATE USER app; CREATE SCHEMA locks; GRANT USAGE ON SCHEMA locks TO app").unwrap();
    let owner = format!("{}?strategy=advisory&schema=locks&op_timeout=5s", server.url());
    let url = url_of("app", &owner);
    let assert_names = async |expected| {
        let found = diagnosis(&url).await;
        assert!(found.contains(expected), "{expected}: {found}");
    };
    assert_names("CREATE").await;
    client(&owner).ping().await.unwrap();
    server.sql("GRANT SELECT, INSERT, UPDATE ON locks.lockkit_rows TO app").unwrap();
    server.sql("GRANT UPDATE ON locks.lockkit_rows_fence TO app").unwrap();
    assert_names("DELETE").await;
    server.sql("REVOKE EXECUTE ON FUNCTION pg_advisory_unlock_all() FROM PUBLIC").unwrap();
    assert_names("EXECUTE on `pg_advisory_unlock_all()`").await;
    server.sql("REVOKE UPDATE ON locks.lockkit_rows_fence FROM app").unwrap();
    let error = client(&url).try_acquire(generous_request(KEY)).await.unwrap_err();
    assert!(error.to_string().contains("USAGE and UPDATE"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_function_is_unsupported() {
    let server = Postgres::start().unwrap();
    server.sql("ALTER FUNCTION pg_try_advisory_lock(bigint) RENAME TO hidden").unwrap();
    let lock = client(&format!("{}?strategy=advisory", server.url()));
    let error = lock.acquire(generous_request(KEY)).await.unwrap_err();
    assert!(matches!(error, Error::Unsupported(_)), "{error:?}");
    assert!(error.to_string().contains("pg_try_advisory_lock"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unusable_mysql_account_is_a_permission_error() {
    let server = MariaDb::start().unwrap();
    for (user, state, expected) in
        [("blocked", "ACCOUNT LOCK", "locked"), ("outdated", "PASSWORD EXPIRE", "expired")]
    {
        server.sql(&format!("CREATE USER {user} {state}; GRANT ALL ON test.* TO {user}")).unwrap();
        let found = diagnosis(&url_of(user, &server.url())).await;
        assert!(found.contains(expected), "{found}");
    }
}

/// `PgBouncer` uses one SQLSTATE, of the class "connection exception", for all of its own errors.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn permanent_errors_of_a_pooler_are_not_unavailable() {
    let server = Postgres::start().unwrap();
    let pooler = PgBouncer::start(&server, "pool_mode = statement").unwrap();
    let found = diagnosis(&url_of("unknown", &pooler.url())).await;
    assert!(found.contains("rejected the user name or password"), "{found}");

    assert_statement_mode_is_named(&format!("{}?strategy=for-update", pooler.url())).await;
}

/// The lock query fails because the table is missing. The pooler forwards that error, and only then
/// learns that a transaction is open.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_poolers_error_is_reported_when_it_follows_the_servers() {
    let server = Postgres::start().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let address = server.address();
    tokio::spawn(async move {
        while let Ok((pooler, _)) = listener.accept().await {
            tokio::spawn(relay_with_pause_after_errors(pooler, address));
        }
    });
    let settings =
        format!("pool_mode = statement\n[databases]\npostgres = host=127.0.0.1 port={port}");
    let pooler = PgBouncer::start(&server, &settings).unwrap();
    let url = format!("{}?strategy=for-update&migrate=false", pooler.url());
    assert_statement_mode_is_named(&url).await;
}

async fn assert_statement_mode_is_named(url: &str) {
    let error = client(url).try_acquire(generous_request(KEY)).await.unwrap_err();
    assert!(matches!(error, Error::Unsupported(_)), "{error:?}");
    assert!(error.to_string().contains("statement mode"), "{error}");
}

/// Keeps each `ErrorResponse` of a PostgreSQL server apart from the message that follows it.
async fn relay_with_pause_after_errors(peer: TcpStream, server: SocketAddr) -> io::Result<()> {
    peer.set_nodelay(true)?;
    let (mut requests, mut to_peer) = peer.into_split();
    let (mut responses, mut to_server) = TcpStream::connect(server).await?.into_split();
    tokio::spawn(async move { io::copy(&mut requests, &mut to_server).await });
    loop {
        let kind = responses.read_u8().await?;
        let length = responses.read_u32().await?;
        let mut message = [&[kind][..], &length.to_be_bytes()].concat();
        (&mut responses).take(u64::from(length) - 4).read_to_end(&mut message).await?;
        to_peer.write_all(&message).await?;
        if kind == b'E' {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}
