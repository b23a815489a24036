//! `lock_in_transaction` and `check_fence`, which run in the application's transactions.

use std::time::Duration;

use conformance_tests::servers::{MariaDb, Postgres};
use lockkit_core::{Error, LossReason};
use lockkit_sql::transactions::{MYSQL_TABLE, POSTGRES_TABLE, check_fence, lock_in_transaction};

use crate::common::server::KEY;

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
