//! `lock_in_transaction`, `check_fence` and `begin_fenced`, which run in the application's transactions.
//!
//! The part `mysql` of the full tier also runs these tests on MySQL.

use std::borrow::Cow;
use std::num::NonZeroU32;
use std::time::Duration;

use conformance_tests::servers::{MariaDb, PgBouncer, Postgres};
use lockkit_core::{Error, Key, LockExt, LossReason, Memory, Request};
use lockkit_sql::transactions::{
    MYSQL_TABLE, POSTGRES_TABLE, begin_fenced, begin_fenced_all, check_fence, check_fences,
    check_guards, lock_all_in_transaction, lock_in_transaction,
};

use crate::common::server::KEY;

const TEST_TIMEOUT: Duration = Duration::from_secs(40);

/// Defines a test that runs `$test` on both databases. A macro, because their sqlx types differ.
macro_rules! test_both_databases {
    ($name:ident, $test:ident) => {
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $name() {
            let server = Postgres::start().unwrap();
            let pool = sqlx::PgPool::connect(&server.url()).await.unwrap();
            $test!(pool, POSTGRES_TABLE);
            let server = MariaDb::start().unwrap();
            let pool = sqlx::MySqlPool::connect(&server.url()).await.unwrap();
            $test!(pool, MYSQL_TABLE);
        }
    };
}

macro_rules! assert_held_until_commit {
    ($pool:ident, $table:ident) => {
        let mut first = $pool.begin().await.unwrap();
        let missing = lock_in_transaction(&mut first, KEY).await.unwrap_err();
        assert!(missing.to_string().contains("CREATE TABLE"), "{missing}");
        first.rollback().await.unwrap();
        sqlx::query($table).execute(&$pool).await.unwrap();

        let mut first = $pool.begin().await.unwrap();
        lock_in_transaction(&mut first, KEY).await.unwrap();
        let mut other = $pool.begin().await.unwrap();
        lock_in_transaction(&mut other, "another").await.unwrap();
        let second = $pool.clone();
        let mut second = tokio::spawn(async move {
            let mut second = second.begin().await.unwrap();
            lock_in_transaction(&mut second, KEY).await.unwrap();
            second.commit().await.unwrap();
        });
        let early = tokio::time::timeout(Duration::from_millis(300), &mut second).await;
        assert!(early.is_err(), "two transactions held the lock");
        first.commit().await.unwrap();
        second.await.unwrap();
    };
}
test_both_databases!(a_lock_lasts_as_long_as_the_transaction, assert_held_until_commit);

const WAITERS: i64 = 4;

/// `InnoDB` aborts all waiters but one, and PostgreSQL none.
macro_rules! assert_turns_after_rollback {
    ($pool:ident, $table:ident) => {
        for statement in [$table, "CREATE TABLE uses (n BIGINT)", "INSERT INTO uses VALUES (0)"] {
            sqlx::query(statement).execute(&$pool).await.unwrap();
        }
        let mut first = $pool.begin().await.unwrap();
        lock_in_transaction(&mut first, KEY).await.unwrap();

        let waiter = async || {
            let mut tx = loop {
                let mut tx = $pool.begin().await.unwrap();
                match lock_in_transaction(&mut tx, KEY).await {
                    Ok(()) => break tx,
                    Err(error) => assert!(error.is_retryable(), "{error}"),
                }
                tx.rollback().await.unwrap();
            };
            let read = sqlx::query_scalar("SELECT n FROM uses");
            let uses: i64 = read.fetch_one(&mut *tx).await.unwrap();
            let write = sqlx::AssertSqlSafe(format!("UPDATE uses SET n = {uses} + 1"));
            sqlx::query(write).execute(&mut *tx).await.unwrap();
            tx.commit().await.unwrap();
            uses
        };
        let roll_back = async {
            tokio::time::sleep(Duration::from_millis(500)).await;
            first.rollback().await.unwrap();
        };
        let waiters = futures_util::future::join_all((0..WAITERS).map(|_| waiter()));
        let all = tokio::time::timeout(TEST_TIMEOUT, async { tokio::join!(waiters, roll_back) });
        let (mut turns, ()) = all.await.unwrap();
        turns.sort_unstable();
        assert_eq!(turns, Vec::from_iter(0..WAITERS));
    };
}
test_both_databases!(waiters_that_retry_take_turns_after_a_rollback, assert_turns_after_rollback);

macro_rules! assert_stale_token_rejected {
    ($pool:ident, $table:ident) => {
        sqlx::query($table).execute(&$pool).await.unwrap();
        for (fence, stale) in
            [(5, false), (5, false), (7, false), (6, true), (7, false), (8, false)]
        {
            let mut tx = $pool.begin().await.unwrap();
            match check_fence(&mut tx, KEY, fence).await {
                Ok(()) => {
                    assert!(!stale, "stale fencing token {fence} was accepted");
                    tx.commit().await.unwrap();
                }
                Err(Error::Lost(lost)) => {
                    assert!(stale, "{fence}: {lost}");
                    let overtaken =
                        matches!(lost.reason, LossReason::Overtaken { fence: 6, by: 7, .. });
                    assert!(overtaken, "{lost}");
                    tx.rollback().await.unwrap();
                }
                Err(other) => panic!("{fence}: {other}"),
            }
        }
    };
}
test_both_databases!(a_stale_holder_cannot_write, assert_stale_token_rejected);

/// With an offset, tokens exceed 2^53, where a comparison as floating-point numbers would fail.
macro_rules! assert_large_tokens_are_exact {
    ($pool:ident, $table:ident) => {
        sqlx::query($table).execute(&$pool).await.unwrap();
        let max = i64::MAX.unsigned_abs();
        for (fence, latest) in [(max - 1, max - 1), (max - 2, max - 1), (max, max), (max - 1, max)]
        {
            let mut tx = $pool.begin().await.unwrap();
            let found = match check_fence(&mut tx, KEY, fence).await {
                Ok(()) => fence,
                Err(Error::Lost(lost)) => match lost.reason {
                    LossReason::Overtaken { by, .. } => by,
                    other => panic!("{fence}: {other:?}"),
                },
                Err(other) => panic!("{fence}: {other}"),
            };
            assert_eq!(found, latest, "{fence}");
            tx.commit().await.unwrap();
        }
    };
}
test_both_databases!(the_largest_tokens_are_compared_exactly, assert_large_tokens_are_exact);

macro_rules! assert_idle_holder_is_ended {
    ($pool:ident, $table:ident) => {
        sqlx::query($table).execute(&$pool).await.unwrap();
        let lock = Memory::default();
        let first = lock.acquire(Request::new(KEY).ttl(Duration::from_secs(2))).await.unwrap();
        let paused = begin_fenced(&$pool, &first).await.unwrap();
        first.release().await.unwrap();

        let second = lock.acquire(KEY).await.unwrap();
        let pool = $pool.clone();
        let successor = tokio::spawn(async move {
            begin_fenced(&pool, &second).await.unwrap().commit().await.unwrap();
            second.release().await.unwrap();
        });
        let finished = tokio::time::timeout(TEST_TIMEOUT, successor).await;
        finished.expect("the paused holder blocks its successor").unwrap();
        assert!(paused.commit().await.is_err(), "the stale holder committed");
        assert!(begin_fenced(&$pool, &first).await.is_err(), "began without the lock");

        let third = lock.acquire(KEY).await.unwrap();
        let mut newer = $pool.begin().await.unwrap();
        check_fence(&mut newer, third.key(), third.fence().unwrap() + 1).await.unwrap();
        newer.commit().await.unwrap();
        let stale = begin_fenced(&$pool, &third).await;
        assert!(matches!(stale, Err(Error::Lost(_))), "{stale:?}");
    };
}
test_both_databases!(a_paused_holder_does_not_block_its_successor, assert_idle_holder_is_ended);

macro_rules! assert_rejection_ends_the_guard {
    ($pool:ident, $table:ident) => {
        sqlx::query($table).execute(&$pool).await.unwrap();
        let lock = Memory::default();
        let newer = i64::MAX.unsigned_abs();
        let mut tx = $pool.begin().await.unwrap();
        check_fences(&mut tx, [("b", newer), ("a", 0)]).await.unwrap();
        tx.commit().await.unwrap();

        for has_begun in [false, true] {
            let guards = lock.all(["a", "b"]).await.unwrap();
            let error = if has_begun {
                check_guards(&mut $pool.begin().await.unwrap(), &guards).await.unwrap_err()
            } else {
                begin_fenced_all(&$pool, &guards).await.unwrap_err()
            };
            assert!(error.is_lost(), "{error}");
            let lost = guards.loss().expect("the guard is still held");
            assert_eq!(lost.key.as_str(), "b");
            assert!(matches!(lost.reason, LossReason::Overtaken { by, .. } if by == newer), "{lost}");
            assert!(guards.get("a").unwrap().is_held());
        }
    };
}
test_both_databases!(a_rejected_check_ends_its_guard, assert_rejection_ends_the_guard);

macro_rules! assert_only_exclusive_guards {
    ($pool:ident, $table:ident) => {
        sqlx::query($table).execute(&$pool).await.unwrap();
        let lock = Memory::default();
        let exclusive = lock.acquire("exclusive").await.unwrap();
        let permit = Request::new("permit").permit(NonZeroU32::new(2).unwrap());
        for request in [Request::new("shared").shared(), permit] {
            let guard = lock.acquire(request).await.unwrap();
            let mut tx = $pool.begin().await.unwrap();
            for result in [
                begin_fenced(&$pool, &guard).await.map(drop),
                begin_fenced_all(&$pool, [&exclusive, &guard]).await.map(drop),
                check_guards(&mut tx, [&exclusive, &guard]).await,
            ] {
                assert!(matches!(result, Err(Error::Configuration(_))), "{guard:?}: {result:?}");
            }
        }
        begin_fenced_all(&$pool, []).await.unwrap().commit().await.unwrap();
    };
}
test_both_databases!(readers_and_permit_holders_are_refused, assert_only_exclusive_guards);

/// The transactions name their keys in opposite orders, and none is retried.
macro_rules! assert_several_keys_are_not_refused {
    ($pool:ident, $table:ident) => {
        sqlx::query($table).execute(&$pool).await.unwrap();
        let orders: [&[&str]; 4] = [&["a", "b", "c"], &["c", "b", "a", "c"], &["c"], &["b", "a"]];
        let mut tasks = tokio::task::JoinSet::new();
        for keys in orders {
            let pool = $pool.clone();
            let keys: Vec<String> = keys.iter().copied().map(String::from).collect();
            tasks.spawn(async move {
                for _ in 0..15 {
                    let mut tx = pool.begin().await.unwrap();
                    lock_all_in_transaction(&mut tx, &keys).await.unwrap();
                    tx.commit().await.unwrap();

                    let fences: Vec<(&String, u64)> = keys.iter().map(|key| (key, 1)).collect();
                    let mut tx = pool.begin().await.unwrap();
                    check_fences(&mut tx, fences).await.unwrap();
                    tx.commit().await.unwrap();
                }
            });
        }
        tasks.join_all().await;
    };
}
test_both_databases!(several_keys_neither_deadlock_nor_fail, assert_several_keys_are_not_refused);

/// Each case is a statement that configures the session, and whether its limit is the stricter one.
/// `$read` returns the limit in seconds, and a number that identifies the session.
macro_rules! assert_limit_ends_with_the_transaction {
    ($pool:expr, $table:ident, $read:expr, $cases:expr) => {
        let pool = $pool.await.unwrap();
        sqlx::query($table).execute(&pool).await.unwrap();
        let lock = Memory::default();
        let guard = lock.acquire(Request::new(KEY).ttl(Duration::from_secs(1000))).await.unwrap();
        for (configure, is_stricter) in $cases {
            sqlx::raw_sql(configure).execute(&pool).await.unwrap();
            let read = || sqlx::query_as::<_, (i64, i64)>($read);
            let before = read().fetch_one(&pool).await.unwrap();
            let mut tx = begin_fenced(&pool, &guard).await.unwrap();
            let inside = read().fetch_one(&mut *tx).await.unwrap();
            tx.commit().await.unwrap();
            let after = read().fetch_one(&pool).await.unwrap();
            if is_stricter {
                assert_eq!([inside, after], [before; 2], "{configure}");
            } else {
                assert!(inside.0 == 1000, "{configure}: limited to {inside:?}");
                assert!(after.0 != 1000, "{configure}: the limit remains");
            }
        }
    };
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_idle_limit_ends_with_the_transaction_and_keeps_a_stricter_one() {
    let server = Postgres::start().unwrap();
    assert_limit_ends_with_the_transaction!(
        sqlx::postgres::PgPoolOptions::new().max_connections(1).connect(&server.url()),
        POSTGRES_TABLE,
        "SELECT setting::bigint / 1000, pg_backend_pid()::bigint FROM pg_settings \
         WHERE name = 'idle_in_transaction_session_timeout'",
        [
            ("SET idle_in_transaction_session_timeout = 0", false),
            ("SET idle_in_transaction_session_timeout = '1d'", false),
            ("SET idle_in_transaction_session_timeout = '2min'", true),
        ]
    );
    let server = MariaDb::start().unwrap();
    assert_limit_ends_with_the_transaction!(
        sqlx::mysql::MySqlPoolOptions::new().max_connections(1).connect(&server.url()),
        MYSQL_TABLE,
        "SELECT CAST(COALESCE(/*M! NULLIF(@@idle_write_transaction_timeout, 0), \
         NULLIF(@@idle_transaction_timeout, 0), */ @@wait_timeout) AS SIGNED), \
         CAST(CONNECTION_ID() AS SIGNED)",
        [
            ("SET wait_timeout = 28800", false),
            ("SET wait_timeout = 28800 /*M! , idle_transaction_timeout = 86400 */", false),
            ("SET wait_timeout = 120", true),
        ]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[allow(clippy::needless_borrows_for_generic_args)] // The types are what is tested.
async fn keys_and_all_string_types_are_accepted() {
    let server = Postgres::start().unwrap();
    let pool = sqlx::PgPool::connect(&server.url()).await.unwrap();
    sqlx::query(POSTGRES_TABLE).execute(&pool).await.unwrap();
    let tx = &mut pool.begin().await.unwrap();
    let key = Key::new(KEY).unwrap();
    check_fence(tx, &KEY, 1).await.unwrap();
    check_fence(tx, &String::from(KEY), 2).await.unwrap();
    check_fence(tx, String::from(KEY), 3).await.unwrap();
    check_fence(tx, &Box::<str>::from(KEY), 4).await.unwrap();
    check_fence(tx, &Cow::from(KEY), 5).await.unwrap();
    lock_in_transaction(tx, &key).await.unwrap();
    assert!(matches!(check_fence(tx, &key, 4).await, Err(Error::Lost(_))));
}

/// The application's two connections share one server session, so statements that they prepared would
/// collide.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_work_behind_a_pooler() {
    let server = Postgres::start().unwrap();
    server.sql(POSTGRES_TABLE).unwrap();
    let settings = "default_pool_size = 1\nignore_startup_parameters = extra_float_digits";
    let pooler = PgBouncer::start(&server, settings).unwrap();
    let lock = Memory::default();
    let guard = lock.acquire("$1 $2 '\\ é").await.unwrap();
    let fence = guard.fence().unwrap();
    for _ in 0..2 {
        let pool = sqlx::PgPool::connect(&pooler.url()).await.unwrap();
        let mut tx = begin_fenced(&pool, &guard).await.unwrap();
        lock_in_transaction(&mut tx, KEY).await.unwrap();
        check_fence(&mut tx, guard.key(), fence).await.unwrap();
        tx.commit().await.unwrap();
    }
    let stored =
        server.sql("SELECT convert_from(name, 'UTF8') FROM lockkit_fences WHERE fence > 0");
    assert_eq!(stored.unwrap(), [guard.key().as_str()]);
}
