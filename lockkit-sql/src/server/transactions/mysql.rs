//! The statements for MySQL and MariaDB.

use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use lockkit_core::fencing::{FenceCheck, MYSQL_COUNT, MYSQL_LOCK, MYSQL_READ};
use lockkit_core::{Error, Key, Result};
use sqlx::mysql::MySqlArguments;
use sqlx::query::Query;
use sqlx::{AssertSqlSafe, Executor, MySqlConnection, Row as _};

use super::{MYSQL_TABLE, Transaction, convert_error, sealed};
use crate::server::format::dialect::Dialect;
use crate::server::format::hex::literal;

/// Returns the idle limit of a transaction that has written, in seconds. In MariaDB, the first of
/// these settings that is not zero applies, even if a later one is stricter.
const IDLE_LIMIT: &str = "SELECT CAST(COALESCE(/*M! NULLIF(@@idle_write_transaction_timeout, 0), \
                          NULLIF(@@idle_transaction_timeout, 0), */ @@wait_timeout) AS SIGNED)";

/// The whole check in one round trip, for a transaction that has no snapshot yet. It increments the
/// counter, and returns the highest token. That takes a query, because a trigger resets the insert ID
/// in the response to the write.
fn check_first(check: &FenceCheck) -> AssertSqlSafe<String> {
    let name = literal(Dialect::MySql, check.name());
    let token = check.token();
    AssertSqlSafe(format!(
        "INSERT INTO lockkit_fences VALUES ({name}, LAST_INSERT_ID({token})), \
         (CONCAT(X'FF', UNHEX(SHA2({name}, 256))), 1) ON DUPLICATE KEY UPDATE \
         fence = IF(name < X'FF', LAST_INSERT_ID(GREATEST(fence, VALUES(fence))), fence + 1); \
         SELECT CAST(LAST_INSERT_ID() AS SIGNED)"
    ))
}

type SqlxTransaction<'t> = sqlx::Transaction<'t, sqlx::MySql>;

impl Transaction for SqlxTransaction<'_> {}

#[async_trait]
impl sealed::Statements for SqlxTransaction<'_> {
    async fn lock(&mut self, keys: &[Key]) -> Result<()> {
        // The token 0 leaves a recorded token unchanged.
        let checks = FenceCheck::from_tokens(keys.iter().map(|key| (key, 0)))?;
        lock_rows(self, &checks).await?;

        for check in &checks {
            // Any recorded token is acceptable, so only the snapshot is verified.
            let (_, affected_rows) = read_and_count(self, check).await?;
            check.verify_mysql(0, affected_rows)?;
        }
        Ok(())
    }

    async fn check(&mut self, checks: &[FenceCheck]) -> Result<()> {
        lock_rows(self, checks).await?;

        for check in checks {
            let (ahead, affected_rows) = read_and_count(self, check).await?;
            check.verify_mysql(ahead, affected_rows)?;
        }
        Ok(())
    }

    async fn check_first(&mut self, checks: &[FenceCheck]) -> Result<()> {
        for check in checks {
            let rows = self.fetch_all(check_first(check)).await.map_err(convert)?;
            let row = rows.first().ok_or(sqlx::Error::RowNotFound);
            check.verify(row.and_then(|row| row.try_get(0)).map_err(convert)?)?;
        }
        Ok(())
    }
}

/// Locks the rows of all keys. This must precede the first read, which fixes the snapshot.
async fn lock_rows(conn: &mut MySqlConnection, checks: &[FenceCheck]) -> Result<()> {
    for check in checks {
        bind(MYSQL_LOCK, check).execute(&mut *conn).await.map_err(convert)?;
    }
    Ok(())
}

/// Returns the arguments of [`FenceCheck::verify_mysql`].
async fn read_and_count(conn: &mut MySqlConnection, check: &FenceCheck) -> Result<(i64, u64)> {
    let row = bind(MYSQL_READ, check).fetch_one(&mut *conn).await.map_err(convert)?;
    let ahead = row.try_get("ahead").map_err(convert)?;
    let counter: i64 = row.try_get("counter").map_err(convert)?;

    let count = sqlx::query(MYSQL_COUNT).bind(check.name()).bind(counter);
    let done = count.execute(conn).await.map_err(convert)?;
    Ok((ahead, done.rows_affected()))
}

fn bind(sql: &'static str, check: &FenceCheck) -> Query<'static, sqlx::MySql, MySqlArguments> {
    sqlx::query(sql).bind(check.name()).bind(check.token()).bind(check.name())
}

fn convert(error: sqlx::Error) -> Error {
    convert_error(error, MYSQL_TABLE)
}

impl sealed::Database for sqlx::MySql {
    fn begin_with_idle_limit(
        pool: &sqlx::MySqlPool,
        limit: Duration,
    ) -> BoxFuture<'_, sqlx::Result<SqlxTransaction<'static>>> {
        Box::pin(async move {
            let seconds = i64::try_from(limit.as_millis().div_ceil(1000)).unwrap_or(i64::MAX);
            let mut conn = pool.acquire().await?;
            let current: i64 = sqlx::query_scalar(IDLE_LIMIT).fetch_one(&mut *conn).await?;
            if current > seconds {
                // The setting outlives the transaction, whose end lockkit does not see.
                conn.close_on_drop();
                let set = format!(
                    "SET SESSION /*M! idle_write_transaction_timeout = {seconds}, */ \
                     wait_timeout = CAST(LEAST(@@wait_timeout, {seconds}) AS UNSIGNED)"
                );
                conn.execute(AssertSqlSafe(set)).await?;
            }
            // Like `Pool::begin`, which cannot use a given connection. sqlx does not document this.
            sqlx::Transaction::begin(conn, None).await
        })
    }

    fn as_transaction<'a>(tx: &'a mut SqlxTransaction<'static>) -> &'a mut dyn Transaction {
        tx
    }
}
