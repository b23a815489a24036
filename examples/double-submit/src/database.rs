//! The order database: a SQLite file shared by all instances.

use std::path::Path;
use std::time::Duration;

use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqliteSynchronous};
use sqlx::{Row, SqlitePool};

use crate::Result;

/// `charges` simulates the payment provider. A unique constraint on `orders` would reject a
/// duplicate order, but only after the card had been charged twice.
const TABLES: &str = "CREATE TABLE charges (submission TEXT NOT NULL);
    CREATE TABLE orders (number INTEGER PRIMARY KEY, submission TEXT NOT NULL);
    CREATE INDEX by_submission ON orders (submission)";

/// The charges and orders of one round.
#[derive(Debug, Clone)]
pub(crate) struct Database(SqlitePool);

impl Database {
    /// Creates the database file and its tables.
    pub(crate) async fn open(path: &Path) -> Result<Self> {
        let options = SqliteConnectOptions::new()
            .filename(path)
            .create_if_missing(true)
            .journal_mode(SqliteJournalMode::Wal)
            .synchronous(SqliteSynchronous::Off)
            .busy_timeout(Duration::from_secs(15));
        let pool = SqlitePool::connect_with(options).await?;
        sqlx::raw_sql(TABLES).execute(&pool).await?;
        Ok(Self(pool))
    }

    /// Returns the order number for `submission`, if an order exists.
    pub(crate) async fn find(&self, submission: &str) -> Result<Option<i64>> {
        let row = sqlx::query("SELECT min(number) FROM orders WHERE submission = ?");
        Ok(row.bind(submission).fetch_one(&self.0).await?.try_get(0)?)
    }

    /// Simulates a slow, irreversible card charge, then inserts the order and returns its number.
    pub(crate) async fn charge(&self, submission: &str) -> Result<i64> {
        self.write("INSERT INTO charges (submission) VALUES (?)", submission).await?;
        tokio::time::sleep(Duration::from_millis(5)).await;
        self.write("INSERT INTO orders (submission) VALUES (?)", submission).await
    }

    async fn write(&self, sql: &'static str, submission: &str) -> Result<i64> {
        Ok(sqlx::query(sql).bind(submission).execute(&self.0).await?.last_insert_rowid())
    }

    /// Returns the total number of charges.
    pub(crate) async fn charges(&self) -> Result<i64> {
        Ok(sqlx::query("SELECT count(*) FROM charges").fetch_one(&self.0).await?.try_get(0)?)
    }
}
