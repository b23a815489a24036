//! The resource that the lock protects: a SQLite file with the stock level and a log of sales.

use std::path::Path;
use std::time::Duration;

use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqlitePoolOptions, SqliteSynchronous};
use sqlx::{Row, SqlitePool};

use crate::Result;

const TABLES: &str = "
    CREATE TABLE IF NOT EXISTS stock (round TEXT PRIMARY KEY, pieces INTEGER NOT NULL, fence INTEGER NOT NULL);
    CREATE TABLE IF NOT EXISTS sales (round TEXT NOT NULL, instance INTEGER NOT NULL, fence INTEGER NOT NULL);
    CREATE TABLE IF NOT EXISTS refusals (round TEXT NOT NULL, instance INTEGER NOT NULL, fence INTEGER NOT NULL)";

const INSERT_REFUSAL: &str = "INSERT INTO refusals (round, instance, fence) VALUES (?, ?, ?)";

/// The inventory of one round.
#[derive(Debug, Clone)]
pub(crate) struct Inventory {
    pool: SqlitePool,
    round: String,
}

/// The number of items left, items sold and operations rejected for a stale fencing token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) left: i64,
    pub(crate) sold: i64,
    pub(crate) refused: i64,
}

/// A seller process and its fencing token (0 without a lock).
#[derive(Debug, Clone, Copy)]
pub(crate) struct Writer {
    pub(crate) instance: u32,
    pub(crate) fence: i64,
}

impl Inventory {
    pub(crate) async fn open(path: &Path, round: &str, connections: u32) -> Result<Self> {
        let options = SqliteConnectOptions::new()
            .filename(path)
            .create_if_missing(true)
            .journal_mode(SqliteJournalMode::Wal)
            .synchronous(SqliteSynchronous::Off)
            .busy_timeout(Duration::from_secs(15));
        let pool =
            SqlitePoolOptions::new().max_connections(connections).connect_with(options).await?;
        Ok(Self { pool, round: round.to_owned() })
    }

    /// Starts the round with `stock` items.
    pub(crate) async fn reset(&self, stock: u32) -> Result<()> {
        sqlx::raw_sql(TABLES).execute(&self.pool).await?;
        sqlx::query("INSERT INTO stock (round, pieces, fence) VALUES (?, ?, 0)")
            .bind(&self.round)
            .bind(stock)
            .execute(&self.pool)
            .await?;
        Ok(())
    }

    /// Reads the number of items left.
    ///
    /// With `fenced`, the read also stores the fencing token, which blocks writes by earlier
    /// holders. It returns `None` if the token is itself stale.
    pub(crate) async fn left(&self, writer: Writer, fenced: bool) -> Result<Option<i64>> {
        if !fenced {
            let row = sqlx::query("SELECT pieces FROM stock WHERE round = ?");
            return Ok(Some(row.bind(&self.round).fetch_one(&self.pool).await?.try_get(0)?));
        }
        let read = "UPDATE stock SET fence = ?1 WHERE round = ?2 AND fence <= ?1 RETURNING pieces";
        let read = sqlx::query(read).bind(writer.fence).bind(&self.round);
        match read.fetch_optional(&self.pool).await? {
            Some(row) => Ok(Some(row.try_get(0)?)),
            None => {
                let insert = sqlx::query(INSERT_REFUSAL).bind(&self.round).bind(writer.instance);
                insert.bind(writer.fence).execute(&self.pool).await?;
                Ok(None)
            }
        }
    }

    /// Records a sale and overwrites the stock level with `left`. Without a lock, this loses any
    /// update made since the caller's read.
    ///
    /// With `fenced`, a write with a stale fencing token is rejected and logged. Returns whether
    /// the sale was accepted.
    pub(crate) async fn sell(&self, left: i64, writer: Writer, fenced: bool) -> Result<bool> {
        let mut transaction = self.pool.begin_with("BEGIN IMMEDIATE").await?;
        let update = "UPDATE stock SET pieces = ?1, fence = max(fence, ?2) \
                      WHERE round = ?3 AND (NOT ?4 OR fence <= ?2)";
        let done = sqlx::query(update)
            .bind(left)
            .bind(writer.fence)
            .bind(&self.round)
            .bind(fenced)
            .execute(&mut *transaction)
            .await?;
        let accepted = done.rows_affected() == 1;
        let insert = if accepted {
            "INSERT INTO sales (round, instance, fence) VALUES (?, ?, ?)"
        } else {
            INSERT_REFUSAL
        };
        let insert = sqlx::query(insert).bind(&self.round).bind(writer.instance).bind(writer.fence);
        insert.execute(&mut *transaction).await?;
        transaction.commit().await?;
        Ok(accepted)
    }

    pub(crate) async fn totals(&self) -> Result<Totals> {
        let count = "SELECT (SELECT pieces FROM stock WHERE round = ?1), \
                     (SELECT count(*) FROM sales WHERE round = ?1), \
                     (SELECT count(*) FROM refusals WHERE round = ?1)";
        let row = sqlx::query(count).bind(&self.round).fetch_one(&self.pool).await?;
        Ok(Totals { left: row.try_get(0)?, sold: row.try_get(1)?, refused: row.try_get(2)? })
    }

    /// Counts the sales of all processes except `instance`.
    pub(crate) async fn sold_by_others(&self, instance: u32) -> Result<i64> {
        let count = "SELECT count(*) FROM sales WHERE round = ? AND instance <> ?";
        let row = sqlx::query(count).bind(&self.round).bind(instance).fetch_one(&self.pool).await?;
        Ok(row.try_get(0)?)
    }

    pub(crate) async fn close(self) {
        self.pool.close().await;
    }
}
