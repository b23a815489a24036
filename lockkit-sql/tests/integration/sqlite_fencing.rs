//! Fencing tokens in a SQLite file whose counter is lost or reset.

use lockkit_core::LockExt;
use lockkit_core::url::ConnectUrl;
use lockkit_sql::SqliteLock;
use sqlx::{AssertSqlSafe, Connection, Executor};

use crate::common::*;

/// Each strategy, with the table and the column of its counter.
const COUNTERS: [(&str, &str, &str); 2] =
    [("table", "sqlite_sequence", "seq"), ("version", "lockkit_versions", "version")];

fn open(file: &TempDb, strategy: &str) -> SqliteLock {
    let url = format!("sqlite:{}?strategy={strategy}", file.path.display());
    SqliteLock::from_url(&ConnectUrl::parse(&url).unwrap()).unwrap()
}

async fn next_token(lock: &SqliteLock) -> u64 {
    let guard = lock.acquire("k").await.unwrap();
    guard.release().await.unwrap();
    guard.fence().unwrap()
}

async fn execute(file: &TempDb, sql: String) {
    let mut connection = file.raw().await;
    connection.execute(AssertSqlSafe(sql)).await.unwrap();
    connection.close().await.unwrap();
}

#[tokio::test]
async fn tokens_increase_after_the_file_is_restored_or_deleted() {
    for (strategy, ..) in COUNTERS {
        let file = TempDb::new();
        let lock = open(&file, strategy);
        let backup = file.dir.path().join("backup");
        next_token(&lock).await;
        execute(&file, format!("VACUUM INTO '{}'", backup.display())).await;
        let before = next_token(&lock).await;
        assert!(lock.close(OP_TIMEOUT).await);
        file.delete();
        std::fs::rename(backup, &file.path).unwrap();
        let lock = open(&file, strategy);
        let restored = next_token(&lock).await;
        assert!(restored > before, "{strategy}: a token was reused after a restore");
        file.delete();
        assert!(next_token(&lock).await > restored, "{strategy}: after a deletion");
    }
}

#[tokio::test]
async fn tokens_increase_when_the_counter_is_reset_while_connected() {
    for (strategy, table, column) in COUNTERS.into_iter().rev() {
        let file = TempDb::new();
        let lock = open(&file, strategy);
        for reset in [format!("UPDATE {table} SET {column} = 1"), format!("DELETE FROM {table}")] {
            let before = next_token(&lock).await;
            execute(&file, reset.clone()).await;
            assert!(next_token(&lock).await > before, "a token was reused after {reset}");
        }
    }
}

#[tokio::test]
async fn a_counter_that_is_ahead_of_the_clock_keeps_counting() {
    const AHEAD: u64 = 1 << 60;
    for (strategy, table, column) in COUNTERS {
        let file = TempDb::new();
        let lock = open(&file, strategy);
        next_token(&lock).await;
        execute(&file, format!("UPDATE {table} SET {column} = {AHEAD}")).await;
        assert_eq!(next_token(&lock).await, AHEAD + 1, "{strategy}");
    }
}
