//! The shop's data, in a SQLite file. It is independent of the stores of the locks.

use std::path::Path;
use std::time::Duration;

use lockkit::Guard;
use lockkit::fencing::{FenceCheck, SQLITE_CHECK, SQLITE_TABLE};
use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqliteSynchronous};
use sqlx::{Sqlite, SqlitePool, Transaction};

use crate::Result;

const BUSY_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Clone)]
pub(crate) struct Database(SqlitePool);

impl Database {
    pub(crate) async fn create(path: &Path) -> Result<Self> {
        let options = SqliteConnectOptions::new()
            .filename(path)
            .create_if_missing(true)
            .journal_mode(SqliteJournalMode::Wal)
            .synchronous(SqliteSynchronous::Normal)
            .busy_timeout(BUSY_TIMEOUT);
        let pool = SqlitePool::connect_with(options).await?;
        sqlx::query(SQLITE_TABLE).execute(&pool).await?;
        Ok(Self(pool))
    }

    pub(crate) fn pool(&self) -> &SqlitePool {
        &self.0
    }

    /// Begins a transaction, unless a later holder of one of the keys has written. That stops a holder
    /// that was paused until its lock expired.
    pub(crate) async fn begin_fenced<'a>(
        &self,
        guards: impl IntoIterator<Item = &'a Guard>,
    ) -> Result<Transaction<'static, Sqlite>> {
        let checks = FenceCheck::all(guards)?;
        let mut tx = self.0.begin().await?;
        for check in checks {
            let query = sqlx::query_scalar(SQLITE_CHECK).bind(check.name()).bind(check.token());
            check.verify(query.fetch_one(&mut *tx).await?)?;
        }
        Ok(tx)
    }
}
