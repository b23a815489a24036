//! A missing table is read as empty, but only if its schema or database exists.

use conformance_tests::servers::{MariaDb, PgBouncer, Postgres};
use lockkit_core::{DistributedLock, Error, Key, LockExt, Result};
use lockkit_sql::SqlLock;

use crate::common::server::*;

const NO_TABLE: &str = "advisory&fences=false";

/// Creates a client for each strategy. `url` must end with `?` or `&`.
fn clients(url: &str, is_read_only: bool) -> impl Iterator<Item = SqlLock> {
    STRATEGIES.into_iter().chain([NO_TABLE]).map(move |strategy| {
        let lock = client(&format!("{url}strategy={strategy}&op_timeout=20s"));
        if is_read_only {
            lock.core().set_read_only();
        }
        lock
    })
}

/// Runs each read that the strategy supports, and returns whether it found nothing.
async fn read_all(lock: &SqlLock) -> Vec<Result<bool>> {
    let key = Key::new(KEY).unwrap();
    let mut reads = vec![
        lock.administer().watermark(&key).await.map(|value| value == 0),
        lock.administer().list_watermarks("").await.map(|names| names.is_empty()),
        lock.inspect(&key).await.map(|holder| holder.is_none()),
        lock.list("", None).await.map(|page| page.keys.is_empty()),
    ];
    reads.retain(|read| !matches!(read, Err(Error::Unsupported { .. })));
    assert!(reads.len() >= 2, "every strategy has watermarks");
    reads
}

async fn assert_refused(url: &str, cause: &str) {
    for lock in clients(url, true).chain(clients(url, false)) {
        for read in read_all(&lock).await {
            let error = read.expect_err(url);
            assert!(matches!(error, Error::Configuration(_)), "{url}: {error}");
            assert!(error.to_string().contains(cause), "{url}: {error}");
        }
    }
}

async fn assert_empty(url: &str) {
    for lock in clients(url, true) {
        lock.ping().await.expect(url);
        for read in read_all(&lock).await {
            assert!(read.expect(url), "{url}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_fail_without_the_schema() {
    let server = Postgres::start().unwrap();
    let pooler = PgBouncer::start(&server, "").unwrap();
    for url in [
        format!("{}?schema=Public&", server.url()),
        format!("{}?search_path=typo&", server.url()),
        format!("{}?schema=typo&", pooler.url()),
    ] {
        assert_refused(&url, "no such schema").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unprivileged_reader_finds_a_schema_without_tables_empty() {
    let server = Postgres::start().unwrap();
    let setup = r#"CREATE USER reader; ALTER USER reader SET default_transaction_read_only = on;
        CREATE SCHEMA "My-locks"; GRANT USAGE ON SCHEMA "My-locks" TO reader"#;
    server.sql(setup).unwrap();
    let url = server.url().replace("postgres@", "reader@");
    for parameters in ["", "schema=My-locks&", "search_path=absent,public&"] {
        assert_empty(&format!("{url}?{parameters}")).await;
    }
}

/// Such a lock can guard the migration that creates the schema.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_without_a_table_needs_no_schema() {
    let server = Db::Postgres(Postgres::start().unwrap());
    let lock = server.client(&format!("strategy={NO_TABLE}&schema=app&op_timeout=20s"));
    lock.ping().await.unwrap();
    let guard = grant(&lock, KEY).await;
    lock.administer().list_watermarks("").await.unwrap_err();

    server.sql("CREATE SCHEMA app");
    assert!(lock.administer().list_watermarks("").await.unwrap().is_empty());
    guard.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mysql_reads_need_the_database_but_no_tables() {
    let server = MariaDb::start().unwrap();
    assert_refused(&format!("{}_typo?", server.url()), "no such database").await;
    assert_empty(&format!("{}?", server.url())).await;
}
