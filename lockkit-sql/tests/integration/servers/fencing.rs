//! Fencing tokens keep increasing when the database loses or resets its counters.

use std::time::Duration;

use conformance_tests::eventually;
use conformance_tests::servers::{Data, PgBouncer, Postgres};
use futures_util::future::join_all;
use lockkit_core::{DistributedLock, LockExt};
use lockkit_sql::{SqlLock, Strategy, postgres_schema};
use sqlx::{Connection, PgConnection};

use crate::common::server::*;

/// Each strategy with its own table.
const TABLES: [(&str, &str); 4] =
    [("table", "t1"), ("version", "t2"), ("for-update", "t3"), ("advisory", "t4")];

/// How far a PostgreSQL sequence may lag behind the clock. No real recovery is faster.
const MAX_LAG: Duration = Duration::from_millis(100);

fn clients(url: &str, params: &str) -> [SqlLock; 4] {
    TABLES.map(|(strategy, t)| client(&format!("{url}?strategy={strategy}&table={t}{params}")))
}

async fn token(lock: &SqlLock, key: &str) -> u64 {
    let guard = lock.acquire(contended_request(key)).await.unwrap();
    guard.release().await.unwrap();
    guard.fence().unwrap()
}

/// Acquires with each client and checks its token against `last`.
async fn assert_increase(locks: &[SqlLock], last: &mut [u64; 4], after: &str) {
    for ((lock, last), (strategy, _)) in locks.iter().zip(last).zip(TABLES) {
        let next = token(lock, KEY).await;
        assert!(next > *last, "{strategy}: the token went from {last} to {next} after {after}");
        assert!(next < 1 << 53, "{strategy}: {next} is not exact as a JSON number");
        *last = next;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_survive_a_reset_of_the_tables() {
    for db in Db::start_both() {
        let locks = clients(&db.url(), "");
        let mut last = [0; 4];
        for step in [
            "SELECT 1",
            "CREATE TABLE {t}_backup AS SELECT * FROM {t}",
            "DELETE FROM {t}; INSERT INTO {t} SELECT * FROM {t}_backup",
            "DELETE FROM {t}",
            "TRUNCATE {t}",
            "DROP TABLE {t}",
        ] {
            db.sql(&TABLES.map(|(_, table)| step.replace("{t}", table)).join("; "));
            assert_increase(&locks, &mut last, step).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_survive_a_reset_of_the_sequence() {
    let server = Postgres::start().unwrap();
    let pooler = PgBouncer::start(&server, "").unwrap();
    let mut last = [0; 4];
    // `advisory` does not work behind a pooler.
    for locks in [&clients(&server.url(), "")[..], &clients(&pooler.url(), "")[..3]] {
        for step in [
            "SELECT 1",
            // Logical replication leaves this state too: the rows, and an unused sequence.
            "ALTER SEQUENCE {t}_fence RESTART",
            "SELECT setval('{t}_fence', greatest(last_value - 50, 1)) FROM {t}_fence",
            "DROP SEQUENCE {t}_fence",
            "DROP SEQUENCE IF EXISTS {t}_fence; DROP TABLE {t}",
        ] {
            server.sql(&["t1", "t3", "t4"].map(|t| step.replace("{t}", t)).join("; ")).unwrap();
            tokio::time::sleep(MAX_LAG).await;
            assert_increase(locks, &mut last, step).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_survive_lost_commits() {
    let primary = Postgres::builder().set("wal_writer_delay", "10s").start().unwrap();
    let mut last = [0; 4];
    assert_increase(&clients(&primary.url(), ""), &mut last, "the start").await;
    let standby = primary.standby().unwrap();
    // The promoted standby misses all later commits.
    standby.promote().unwrap();
    let relaxed = clients(&primary.url(), "&durability=relaxed&ttl=3s");
    // A sequence logs 32 values in advance.
    for _ in 0..40 {
        assert_increase(&relaxed, &mut last, "a release").await;
    }
    primary.process().kill().unwrap();
    tokio::time::sleep(MAX_LAG).await;
    assert_increase(&clients(&standby.url(), ""), &mut { last }, "a failover").await;
    primary.process().start_again(Data::Kept).unwrap();
    assert_increase(&relaxed, &mut last, "a crash").await;
}

/// Pauses one client just before its `setval`, while others get tokens from the same sequence.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delayed_advance_does_not_move_the_sequence_back() {
    let db = Db::Postgres(Postgres::start().unwrap());
    db.sql(
        "CREATE SEQUENCE calls; \
         CREATE FUNCTION setval(regclass, bigint) RETURNS bigint LANGUAGE plpgsql AS $$ BEGIN \
           IF nextval('calls') = 1 THEN \
             SET LOCAL lock_timeout = 0; PERFORM pg_advisory_xact_lock(1); \
           END IF; \
           RETURN pg_catalog.setval($1, $2); \
         END $$; \
         ALTER ROLE postgres SET search_path = public, pg_catalog",
    );
    let mut pause = PgConnection::connect(&db.url()).await.unwrap();
    sqlx::query("SELECT pg_advisory_lock(1)").execute(&mut pause).await.unwrap();
    let blocked = || db.sql("SELECT 1 FROM pg_locks WHERE NOT granted").len();
    // Earlier releases get a token with a plain `nextval`.
    let nextval = || db.sql("SELECT nextval('lockkit_claims_fence')")[0].parse::<u64>().ok();

    let lock = db.client("");
    let first = tokio::spawn(lock.acquire(contended_request("first")));
    eventually(SHORT_TIMEOUT * 20, "the first client pauses", || blocked() == 1).await;
    let second = tokio::spawn(lock.acquire(contended_request("second")));
    eventually(SHORT_TIMEOUT * 20, "the second client runs", || {
        second.is_finished() || blocked() == 2
    })
    .await;
    let mut tokens = vec![nextval()];
    pause.close().await.unwrap();
    let guards = join_all([first, second]).await;
    tokens.extend(guards.into_iter().map(|guard| guard.unwrap().unwrap().fence()));
    let next = nextval();
    assert!(tokens.iter().all(|token| *token < next), "moved back: {next:?} after {tokens:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sequence_that_cannot_be_advanced_works_with_a_warning() {
    let server = Postgres::start().unwrap();
    let schema = [Strategy::Table, Strategy::Advisory].map(|s| postgres_schema(s, None).unwrap());
    server.sql(&schema.concat()).unwrap();
    let url = server.url().replace("postgres@", "app@");
    let warns = |lock: &SqlLock| lock.core().warnings().iter().any(|w| w.contains("sequence"));
    for (step, expected) in [
        (
            "CREATE USER app; GRANT USAGE ON ALL SEQUENCES IN SCHEMA public TO app; \
             GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO app",
            true,
        ),
        (
            "GRANT UPDATE ON ALL SEQUENCES IN SCHEMA public TO app; \
             ALTER SEQUENCE lockkit_claims_fence AS int; ALTER SEQUENCE lockkit_rows_fence AS int",
            true,
        ),
        (
            "ALTER SEQUENCE lockkit_claims_fence AS bigint; \
             ALTER SEQUENCE lockkit_rows_fence AS bigint",
            false,
        ),
    ] {
        server.sql(step).unwrap();
        for strategy in ["table", "for-update", "advisory"] {
            let url = format!("{url}?strategy={strategy}&migrate=false&op_timeout=10s");
            let pinged = client(&url);
            let used = client(&url);
            pinged.ping().await.unwrap();
            assert!(token(&used, KEY).await < token(&used, KEY).await);
            assert_eq!([warns(&pinged), warns(&used)], [expected; 2], "{strategy}: {step}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_survive_clock_steps() {
    let server = Postgres::builder().own_clock().start().unwrap();
    let locks = clients(&server.url(), "");
    let mut last = [0; 4];
    for seconds in [0, -3600, 3600, 0] {
        server.clock().unwrap().set(seconds).unwrap();
        assert_increase(&locks, &mut last, "a clock step").await;
    }
}
