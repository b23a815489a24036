//! `advisory` shares its locks with programs that call the SQL functions themselves.

use std::time::Duration;

use conformance_tests::servers::{MariaDb, PgBouncer, Postgres};
use lockkit_core::{DistributedLock, Error, LockExt};
use lockkit_sql::SqlLock;
use md5::{Digest, Md5};
use sqlx::{
    AssertSqlSafe, Connection as _, Executor as _, MySqlConnection, PgConnection, Row as _,
};

use super::helpers::{TTL, connect};
use crate::common::server::{Db, KEY, generous_request, grant};

const RAW: &str = "strategy=advisory&names=raw";

/// The session of another program.
enum Program {
    Postgres(PgConnection),
    MySql(MySqlConnection),
}

impl Program {
    async fn connect(url: &str) -> Self {
        if url.starts_with("postgres") {
            return Self::Postgres(PgConnection::connect(url).await.unwrap());
        }
        Self::MySql(MySqlConnection::connect(url).await.unwrap())
    }

    /// Evaluates a call of a lock function that does not wait.
    async fn try_lock(&mut self, call: &str) -> bool {
        let query = |text| sqlx::raw_sql(AssertSqlSafe(text));
        match self {
            Self::Postgres(conn) => {
                conn.fetch_one(query(format!("SELECT {call}"))).await.unwrap().get(0)
            }
            Self::MySql(conn) => {
                conn.fetch_one(query(format!("SELECT {call} = 1"))).await.unwrap().get(0)
            }
        }
    }

    async fn run(&mut self, text: &'static str) {
        match self {
            Self::Postgres(conn) => drop(conn.execute(text).await.unwrap()),
            Self::MySql(conn) => drop(conn.execute(text).await.unwrap()),
        }
    }

    async fn unlock(&mut self) {
        self.run(match self {
            Self::Postgres(_) => "SELECT pg_advisory_unlock_all()",
            Self::MySql(_) => "DO RELEASE_ALL_LOCKS()",
        })
        .await;
    }
}

/// Checks that `key` and `call` exclude each other, whether lockkit acquires at once or waits, and
/// that a renewal finds the lock.
async fn assert_same_lock(lock: &SqlLock, key: &str, program: &mut Program, call: &str) {
    let first = grant(lock, key).await;
    let fence = first.fence().unwrap();
    assert!(!program.try_lock(call).await, "{call}");
    first.release().await.unwrap();

    assert!(program.try_lock(call).await, "{call}");
    assert!(lock.try_acquire(generous_request(key)).await.unwrap().is_none(), "{call}");
    let mut waiter = tokio::spawn(lock.acquire(generous_request(key).ttl(TTL)));
    assert!(tokio::time::timeout(Duration::from_millis(200), &mut waiter).await.is_err());
    let mut events = lock.core().events();
    program.unlock().await;
    let second = waiter.await.unwrap().unwrap();
    assert!(second.fence().unwrap() > fence);
    while second.is_held()
        && !matches!(events.recv().await.unwrap().kind, lockkit_core::EventKind::Renewed)
    {}
    assert!(!program.try_lock(call).await, "{call}");
    second.release().await.unwrap();
}

fn mysql_literal(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raw_numbers_join_postgres_advisory_locks() {
    let server = Postgres::start().unwrap();
    let pooler = PgBouncer::start(&server, "pool_mode = session").unwrap();
    let direct = connect(&server.url(), RAW);
    let pooled = connect(&pooler.url(), &format!("{RAW}&pool_mode=session"));
    let mut program = Program::connect(&server.url()).await;
    for (lock, key) in [
        (&direct, "42"),
        (&direct, "-9223372036854775808"),
        (&direct, "1,-2"),
        (&direct, "-2147483648,2147483647"),
        (&pooled, "-42"),
        (&pooled, "-1,-2"),
    ] {
        assert_same_lock(lock, key, &mut program, &format!("pg_try_advisory_lock({key})")).await;
    }
    for key in ["7", "7,8"] {
        assert!(program.try_lock(&format!("pg_try_advisory_lock_shared({key})")).await);
        assert!(direct.try_acquire(generous_request(key)).await.unwrap().is_none());
        let reader = direct.acquire(generous_request(key).shared()).await.unwrap();
        assert!(reader.fence().is_some());
        program.unlock().await;
        assert!(!program.try_lock(&format!("pg_try_advisory_xact_lock({key})")).await);
        reader.release().await.unwrap();
        assert!(program.try_lock(&format!("pg_try_advisory_xact_lock({key})")).await);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raw_names_join_get_lock() {
    for format in ["ROW", "STATEMENT"] {
        let server = MariaDb::builder().binary_log().set("binlog_format", format).start().unwrap();
        let lock = connect(&server.url(), RAW);
        let mut program = Program::connect(&server.url()).await;
        for key in ["job", "é '\\ {t} ", &"锁".repeat(64)] {
            let call = format!("GET_LOCK({}, 0)", mysql_literal(key));
            assert_same_lock(&lock, key, &mut program, &call).await;
        }
    }
}

/// Runs on MySQL too, whose rules differ from MariaDB's.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn accepted_raw_names_are_separate_locks() {
    let server = MariaDb::start().unwrap();
    let is_mariadb = server.sql("SELECT VERSION()").unwrap().concat().contains("MariaDB");
    let lock = connect(&server.url(), &format!("{RAW}&pool=16"));
    let long = "x".repeat(192);
    let portable = ["job", "job ", "jöb", "j?b", "ss", "ß"].map(|key| (key, true));
    let mariadb_only = ["Job", "jÖb", "j🔒b", &long].map(|key| (key, is_mariadb));
    let mut guards = Vec::new();
    for (key, is_accepted) in portable.into_iter().chain(mariadb_only) {
        match lock.try_acquire(generous_request(key)).await {
            Ok(Some(guard)) if is_accepted => guards.push(guard),
            Err(Error::Configuration(_)) if !is_accepted => {}
            other => panic!("{key}: {other:?}"),
        }
    }
    let mut program = Program::connect(&server.url()).await;
    assert_eq!(program.try_lock("GET_LOCK('JOB', 0)").await, is_mariadb);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_advisory_refuses_raw_names() {
    for db in Db::start_both() {
        let refused = match db {
            Db::Postgres(_) => [("job".to_owned(), "integer"), ("042".to_owned(), "leading zeros")],
            Db::MariaDb(_) => [("a\0b".to_owned(), "NUL"), ("x".repeat(193), "limits lock names")],
        };
        for (key, reason) in refused {
            let error = db.client(RAW).acquire(generous_request(&key)).await.unwrap_err();
            assert!(matches!(error, Error::Configuration(_)), "{error:?}");
            assert!(error.to_string().contains(reason), "{error}");
            for strategy in ["table", "version", "for-update"] {
                let guard =
                    grant(&db.client(&format!("strategy={strategy}&names=raw")), &key).await;
                let other = db.client(&format!("strategy={strategy}"));
                assert!(other.try_acquire(generous_request(&key)).await.unwrap().is_none());
                guard.release().await.unwrap();
            }
        }
    }
}

/// The documented call of `function`, for the lock whose `TABLE:KEY` is the SQL literal `literal`.
fn documented(function: &str, literal: &str) -> String {
    let mut lines = include_str!("../../../../docs/reference/stored-formats.md").lines();
    let line = lines.find(|line| line.starts_with(&format!("SELECT {function}("))).unwrap();
    let call = line.strip_prefix("SELECT ").unwrap().strip_suffix(';').unwrap();
    call.replace(&format!("'lockkit_rows:{KEY}'"), literal)
}

/// The first 16 digits that `md5sum` prints for the lock `key`.
fn digits(key: &str) -> String {
    let hash = Md5::digest(format!("lockkit_rows:{key}"));
    hash.iter().take(8).map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
}

/// The formulas must not depend on the encoding of the database or connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_documented_formulas_match_hashed_keys() {
    let postgres = Postgres::start().unwrap();
    postgres.sql("CREATE DATABASE latin ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0").unwrap();
    let latin = format!("{}/latin", postgres.url().rsplit_once('/').unwrap().0);
    for (url, key) in [(postgres.url(), KEY), (postgres.url(), "锁🔒\\101"), (latin, "é'\\x")] {
        let literal = format!("'lockkit_rows:{}'", key.replace('\'', "''"));
        let call = documented("pg_advisory_lock", &literal).replacen("pg_", "pg_try_", 1);
        let lock = connect(&url, "strategy=advisory");
        assert_same_lock(&lock, key, &mut Program::connect(&url).await, &call).await;
    }

    let server = MariaDb::start().unwrap();
    let lock = connect(&server.url(), "strategy=advisory");
    for (setting, key) in [
        ("SET character_set_connection = utf8mb4", "锁🔒\\101"),
        ("SET character_set_connection = latin1", "é'\\x"),
    ] {
        let call = documented("GET_LOCK", "").replace(&digits(KEY), &digits(key));
        let mut program = Program::connect(&server.url()).await;
        program.run(setting).await;
        assert_same_lock(&lock, key, &mut program, &call.replace(", 5)", ", 0)")).await;
    }
}
