//! `once_per`, which reads and raises watermarks while it holds a lock.

use std::time::Duration;

use conformance_tests::servers::{Data, PgBouncer, Postgres};
use futures_util::future::try_join_all;
use lockkit_core::{Error, JobOutcome, Key, LockExt, Request, Result};
use lockkit_sql::{
    SqlLock, Strategy, mysql_schema, mysql_watermark_schema, postgres_schema,
    postgres_watermark_schema,
};

use crate::common::server::*;

const DAY: Duration = Duration::from_hours(24);

async fn run(lock: &SqlLock, request: impl Into<Request>) -> Result<JobOutcome<()>> {
    lock.once_per(request.into(), DAY, |_| async { Ok(()) }).await
}

async fn assert_runs_once(lock: &SqlLock, key: &str) {
    assert_eq!(run(lock, key).await.unwrap(), JobOutcome::Ran(()));
    assert!(matches!(run(lock, key).await.unwrap(), JobOutcome::AlreadyDone { .. }));
}

/// Each client has one connection for locks, and all of them race to create both tables.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_jobs_start_together_on_an_empty_database() {
    for db in Db::start_both() {
        for (index, strategy) in STRATEGIES.into_iter().enumerate() {
            let params = format!("strategy={strategy}&table=t{index}&pool=1&op_timeout=10s");
            let clients = [(); 8].map(|()| db.client(&params));
            let jobs = clients.iter().enumerate();
            let jobs =
                jobs.map(|(n, lock)| run(lock, contended_request(&format!("job:{}", n / 2))));
            let outcomes = try_join_all(jobs).await.expect(strategy);
            for pair in outcomes.chunks(2) {
                let runs = pair.iter().filter(|outcome| **outcome == JobOutcome::Ran(())).count();
                assert_eq!(runs, 1, "{strategy}: {outcomes:?}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_success_survives_a_crash_of_the_server_with_advisory_locks() {
    let db = Db::Postgres(Postgres::start().unwrap());
    let params = "strategy=advisory&durability=relaxed&op_timeout=5s";
    let lock = db.client(params);
    let key = Key::new(KEY).unwrap();
    assert_eq!(run(&lock, KEY).await.unwrap(), JobOutcome::Ran(()));
    let last_success = lock.last_success(&key).await.unwrap().unwrap();
    db.process().restart(Data::Kept).unwrap();
    for lock in [lock, db.client(params)] {
        assert_eq!(run(&lock, KEY).await.unwrap(), JobOutcome::AlreadyDone { last_success });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pinned_lock_needs_one_spare_connection_behind_a_pooler() {
    let server = Postgres::start().unwrap();
    let strategies = [("for-update", "transaction"), ("advisory", "session")];
    for (strategy, mode) in strategies {
        let settings = format!("pool_mode = {mode}\ndefault_pool_size = 2");
        let pooler = PgBouncer::start(&server, &settings).unwrap();
        let params = format!("strategy={strategy}&pool_mode={mode}&pool=1&op_timeout=5s");
        assert_runs_once(&client(&format!("{}?{params}", pooler.url())), strategy).await;
    }

    let pooler = PgBouncer::start(&server, "default_pool_size = 1").unwrap();
    let lock = client(&format!("{}?strategy=for-update&op_timeout=1s", pooler.url()));
    let job = lock.once_per(KEY, DAY, |_| async { panic!("its success could not be recorded") });
    let result: Result<JobOutcome<()>> = job.await;
    assert!(matches!(result, Err(Error::Unavailable(_))), "{result:?}");
    grant(&lock, KEY).await.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_table_of_watermarks_lets_a_restricted_user_run_jobs() {
    for db in Db::start_both() {
        // In MariaDB, every user has all privileges on the database `test`.
        let (url, prefix, schema, create) = match db {
            Db::Postgres(_) => {
                let schema = postgres_schema(Strategy::Table, None).unwrap();
                let grant = "GRANT USAGE, UPDATE ON SEQUENCE lockkit_claims_fence TO app;";
                let create = postgres_watermark_schema(Strategy::Table, None).unwrap();
                (db.url().replace("postgres@", "app@"), "", schema + grant, create)
            }
            Db::MariaDb(_) => {
                db.sql("CREATE DATABASE locks");
                let url = db.url().replace("root@", "app@").replace("/test", "/locks");
                let create = mysql_watermark_schema(Strategy::Table, None).unwrap();
                (url, "USE locks; ", mysql_schema(Strategy::Table, None).unwrap(), create)
            }
        };
        let grant = "GRANT SELECT, INSERT, UPDATE, DELETE ON lockkit_claims TO app";
        db.sql(&format!("{prefix}CREATE USER app; {schema} {grant}"));
        let lock = client(&format!("{url}?migrate=false&op_timeout=5s"));

        let job = lock.once_per(KEY, DAY, |_| async { panic!("the table is missing") });
        let result: Result<JobOutcome<()>> = job.await;
        let error = result.unwrap_err();
        assert!(error.to_string().contains("CREATE TABLE"), "{error}");

        let grant = "GRANT SELECT, INSERT, UPDATE, DELETE ON lockkit_claims_watermarks TO app";
        db.sql(&format!("{prefix}{create} {grant}"));
        assert_runs_once(&lock, KEY).await;
        assert!(lock.forget_job(&Key::new(KEY).unwrap()).await.unwrap());
        assert!(lock.administer().list_watermarks("").await.unwrap().is_empty());
    }
}
