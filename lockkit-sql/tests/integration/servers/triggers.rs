//! Triggers on lockkit's MySQL tables, as audit and replication tools install them. They reset the
//! insert ID in the response to a write.
//!
//! The part `mysql` of the full tier also runs these tests on MySQL.

use std::time::Duration;

use conformance_tests::servers::MariaDb;
use futures_util::future::join_all;
use lockkit_core::testing::batch_every_request;
use lockkit_core::{
    Deadline, DistributedLock, Error, Guard, JobOutcome, Key, LockExt, Mode, Resumption,
};
use lockkit_sql::SqlLock;
use lockkit_sql::transactions::{MYSQL_TABLE, begin_fenced};

use crate::common::server::*;
use crate::common::{OP_TIMEOUT, claim, permit, try_once};

const TTL: Duration = Duration::from_secs(600);

/// A statement is sent as text, then prepared, and then only executed.
const USES: usize = 4;

/// Starts a server with an audit table, and a user who can see neither that table nor any trigger.
fn start(binlog_format: &str) -> Db {
    let server = MariaDb::builder().binary_log().set("binlog-format", binlog_format);
    let db = Db::MariaDb(server.start().unwrap());
    db.sql(
        "CREATE DATABASE audit; \
         CREATE TABLE audit.log (id BIGINT AUTO_INCREMENT PRIMARY KEY, name VARBINARY(512)); \
         CREATE USER app@'127.0.0.1'; GRANT SELECT, INSERT, UPDATE, DELETE ON test.* TO app@'127.0.0.1'",
    );
    db
}

fn add_triggers(db: &Db, table: &str, action: &str) {
    for time in ["BEFORE", "AFTER"] {
        for event in ["INSERT", "UPDATE"] {
            db.sql(&format!(
                "CREATE TRIGGER {table}_{time}_{event} {time} {event} ON {table} FOR EACH ROW {action}"
            ));
        }
    }
}

fn audit(db: &Db, table: &str) {
    add_triggers(db, table, "INSERT INTO audit.log (name) VALUES (NEW.name)");
}

/// Creates the tables of `strategy`, and returns the parameters that select them, and the lock table.
async fn create_tables(db: &Db, strategy: &str) -> (String, String) {
    let table = format!("t_{}", strategy.replace('-', "_"));
    let params = format!("strategy={strategy}&table={table}&op_timeout=10s");
    let owner = db.client(&params);
    grant(&owner, "first").await.release().await.unwrap();
    owner.administer().raise_watermark(&Key::new("first").unwrap(), 1).await.unwrap();
    (params, table)
}

/// Returns two unprivileged clients of audited tables, and the name of the lock table.
async fn audited_clients(db: &Db, strategy: &str) -> ([SqlLock; 2], String) {
    let (params, table) = create_tables(db, strategy).await;
    audit(db, &table);
    audit(db, &format!("{table}_watermarks"));
    let url = format!("mysql://app@{}/test?{params}", db.address());
    ([client(&url), client(&url)], table)
}

fn stored_fence(db: &Db, table: &str, strategy: &str, key: &str) -> u64 {
    let column = if strategy == "version" { "version" } else { "fence" };
    // The other rows of a `for-update` key store 0.
    let query = format!("SELECT MAX({column}) FROM {table} WHERE name = '{key}'");
    db.sql(&query).concat().parse().unwrap()
}

async fn try_lock(lock: &SqlLock, key: &str) -> Option<Guard> {
    lock.try_acquire(generous_request(key)).await.unwrap()
}

async fn assert_locks_and_jobs_work(binlog_format: &str, strategies: &[&str]) {
    let db = start(binlog_format);
    for strategy in strategies {
        let ([lock, rival], table) = audited_clients(&db, strategy).await;
        let mut last = 0;
        for _ in 0..USES {
            let guard = try_lock(&lock, KEY).await.expect("a free key was reported as busy");
            let fence = guard.fence().unwrap();
            assert_eq!(fence, stored_fence(&db, &table, strategy, KEY), "{strategy}");
            assert!(fence > last, "{strategy}: {fence} follows {last}");
            last = fence;

            // A refusal must not return the token of the session's previous grant.
            try_lock(&rival, "another").await.unwrap().release().await.unwrap();
            assert!(try_lock(&rival, KEY).await.is_none(), "{strategy}: two holders");
            guard.extend().await.unwrap();
            guard.release().await.unwrap();
        }

        let holder = grant(&lock, KEY).await;
        let release = async {
            tokio::time::sleep(SHORT_TIMEOUT / 4).await;
            holder.release().await.unwrap();
        };
        let (waiter, ()) = tokio::join!(grant(&rival, KEY), release);
        assert_eq!(waiter.fence(), Some(stored_fence(&db, &table, strategy, KEY)), "{strategy}");
        waiter.release().await.unwrap();

        let run = async |lock: &SqlLock| {
            let work = |_| async { Ok::<_, Error>(()) };
            lock.once_per(generous_request("job"), TTL * 1000, work).await.unwrap()
        };
        assert_eq!(run(&lock).await, JobOutcome::Ran(()), "{strategy}");
        assert!(matches!(run(&rival).await, JobOutcome::AlreadyDone { .. }), "{strategy}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_strategy_locks_and_runs_jobs() {
    assert_locks_and_jobs_work("ROW", &STRATEGIES).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_work_with_statement_replication() {
    // The server refuses `for-update` with this format.
    assert_locks_and_jobs_work("STATEMENT", &["table", "version", "advisory"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_mode_is_granted_and_resumed_with_its_token() {
    let db = start("ROW");
    let all_modes = [Mode::Exclusive, Mode::Shared, permit(2)];
    for (strategy, modes) in [("table", &all_modes[..]), ("version", &[Mode::Exclusive])] {
        let ([lock, other], table) = audited_clients(&db, strategy).await;
        for mode in modes.iter().flat_map(|mode| [*mode; USES]) {
            let detached = claim(KEY, mode, TTL);
            let token = detached.token;
            let mut detached = lock.contend(detached);
            let (fence, _) = try_once(&mut detached).await.expect("not granted");
            assert_eq!(fence, stored_fence(&db, &table, strategy, KEY), "{strategy} {mode}");

            let mut resumed = other.contend(claim(KEY, mode, TTL));
            let result = resumed.resume(&[token], Deadline::after(OP_TIMEOUT)).await.unwrap();
            let Resumption::Resumed { fence: same, .. } = result else { panic!("{result:?}") };
            assert_eq!(same, Some(fence), "{strategy} {mode}");
            let again = other
                .contend(claim(KEY, mode, TTL))
                .resume(&[token], Deadline::after(OP_TIMEOUT))
                .await;
            assert!(matches!(again, Ok(Resumption::Gone)), "{strategy} {mode}: {again:?}");

            resumed.release(Deadline::after(OP_TIMEOUT)).await.unwrap();
            assert_eq!(lock.inspect(&Key::new(KEY).unwrap()).await.unwrap(), None);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batches_grant_renew_and_release() {
    let db = start("ROW");
    let ([lock, rival], table) = audited_clients(&db, "table").await;
    batch_every_request(lock.core());
    batch_every_request(rival.core());
    let keys = ["a", "b", "c", "d"];
    for _ in 0..2 {
        let guards = join_all(keys.map(|key| grant(&lock, key))).await;
        for (key, guard) in keys.iter().zip(&guards) {
            assert_eq!(guard.fence(), Some(stored_fence(&db, &table, "table", key)));
        }
        assert!(join_all(keys.map(|key| try_lock(&rival, key))).await.iter().all(Option::is_none));
        assert!(join_all(guards.iter().map(Guard::extend)).await.iter().all(Result::is_ok));
        assert!(join_all(guards.iter().map(Guard::release)).await.iter().all(Result::is_ok));
        assert_eq!(db.sql(&format!("SELECT COUNT(*) FROM {table} WHERE ends > 0")), ["0"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trigger_that_rejects_the_write_is_named() {
    let db = start("ROW");
    for strategy in STRATEGIES {
        let (params, table) = create_tables(&db, strategy).await;
        add_triggers(&db, &table, "SIGNAL SQLSTATE '45000'");
        let request = generous_request(KEY).op_timeout(SHORT_TIMEOUT);
        let error = db.client(&params).try_acquire(request).await.unwrap_err();
        assert!(error.to_string().contains("trigger"), "{strategy}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fencing_check_reads_the_highest_token() {
    let db = start("ROW");
    db.sql(MYSQL_TABLE);
    audit(&db, "lockkit_fences");
    let pool = sqlx::MySqlPool::connect(&db.url()).await.unwrap();
    let older = grant(&db.client("table=older"), KEY).await;
    let newer = grant(&db.client("table=newer"), KEY).await;
    for guard in [&older, &newer, &newer] {
        begin_fenced(&pool, guard).await.unwrap().commit().await.unwrap();
    }
    let stale = begin_fenced(&pool, &older).await.unwrap_err();
    assert!(matches!(stale, Error::Lost { .. }), "{stale:?}");
}
