//! Connection and setup failures, and the errors that report them.

use conformance_tests::eventually;
use conformance_tests::servers::{MariaDb, Postgres, free_port};
use lockkit_core::{DistributedLock, LockExt};

use crate::common::server::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn setup_errors_name_their_cause() {
    for db in Db::start_both() {
        let url = db.url();
        let with_database =
            |database: &str| format!("{}/{database}", url.rsplit_once('/').unwrap().0);
        let unknown_user = match &db {
            Db::Postgres(_) => url.replace("postgres@", "nobody:s3cret@"),
            Db::MariaDb(_) => {
                let (scheme, rest) = url.split_once("://").unwrap();
                let rest = rest.rsplit_once('@').map_or(rest, |(_, host)| host);
                format!("{scheme}://nobody:s3cret@{rest}")
            }
        };
        for (url, expected) in [
            (with_database("nosuch"), "no such database"),
            (unknown_user, "rejected the user name or password"),
            (format!("{url}?migrate=false"), "`migrate=false` forbids"),
        ] {
            let error = connect_error(&url).await;
            assert!(error.contains(expected), "{url}: {error}");
            assert!(!error.contains("s3cret"), "{error}");
        }
        db.sql("CREATE TABLE others (name int, ends int)");
        let error = connect_error(&format!("{url}?table=others")).await;
        assert!(error.contains("a table with lockkit's schema"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_connection_attempts_leak_no_tasks() {
    let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    for scheme in ["postgres", "mysql"] {
        let lock = client(&format!("{scheme}://root@127.0.0.1:{}/x", free_port().unwrap()));
        let before = tasks();
        for _ in 0..5 {
            lock.try_acquire(KEY).await.unwrap_err();
        }
        eventually(SHORT_TIMEOUT * 4, "no task is left", || tasks() <= before).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_only_server_is_skipped() {
    let read_only = Postgres::builder().set("default_transaction_read_only", "on").start().unwrap();
    let error = connect_error(&read_only.url()).await;
    assert!(error.contains("is read-only"), "{error}");
    let writable = Postgres::start().unwrap();
    let closed_port = free_port().unwrap();
    let url = format!(
        "postgres://postgres@127.0.0.1:{closed_port},{},{}/postgres",
        read_only.address(),
        writable.address()
    );
    let lock = client(&url);
    grant(&lock, KEY).await.release().await.unwrap();
    assert_eq!(writable.sql("SELECT count(*) FROM lockkit_claims").unwrap(), ["1"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_connection_limit_is_reported_and_transient() {
    // 10 is the minimum. MariaDB reserves one more connection for a superuser.
    let server = MariaDb::builder().set("max_connections", 10).start().unwrap();
    let pool = sqlx::mysql::MySqlPoolOptions::new().max_connections(20);
    let pool = pool.acquire_timeout(SHORT_TIMEOUT * 3).connect(&server.url()).await.unwrap();
    let mut connections = Vec::new();
    while let Ok(connection) = pool.acquire().await {
        connections.push(connection);
    }
    let error = connect_error(&server.url()).await;
    assert!(error.contains("no connection left"), "{error}");
    for connection in connections {
        connection.detach();
    }
    drop(pool);
    let lock = client(&server.url());
    assert_eventually_available(&lock).await;
}

async fn assert_eventually_available(lock: &lockkit_sql::SqlLock) {
    for _ in 0..100 {
        if lock.ping().await.is_ok() {
            return lock.acquire(generous_request(KEY)).await.unwrap().release().await.unwrap();
        }
        tokio::time::sleep(SHORT_TIMEOUT / 20).await;
    }
    panic!("the server never accepted a connection");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_connects_and_verifies_the_certificate() {
    let server = Postgres::builder().tls().start().unwrap();
    let certificates = server.certificates().unwrap();
    let (cert, key) = certificates.client();
    let authority = certificates.authority();
    let files = format!("tls_cert={}&tls_key={}", cert.display(), key.display());
    let url = server.url();
    let lock = client(&format!("{url}?{files}&tls_ca={}", authority.display()));
    grant(&lock, KEY).await.release().await.unwrap();
    assert!(connect_error(&format!("{url}?{files}&sslmode=verify-full")).await.contains("TLS"));
    assert!(client(&format!("{url}?sslmode=disable")).ping().await.is_err());
}
