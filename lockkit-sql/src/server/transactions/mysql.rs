//! The statements for MySQL and MariaDB.

use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use lockkit_core::fencing::{FenceCheck, MYSQL_CHECK};
use lockkit_core::{Key, Result};
use sqlx::{AssertSqlSafe, Executor};

use super::{MYSQL_TABLE, Transaction, convert_error, sealed};

/// Returns the idle limit of a transaction that has written, in seconds. In MariaDB, the first of
/// these settings that is not zero applies, even if a later one is stricter.
const IDLE_LIMIT: &str = "SELECT CAST(COALESCE(/*M! NULLIF(@@idle_write_transaction_timeout, 0), \
                          NULLIF(@@idle_transaction_timeout, 0), */ @@wait_timeout) AS SIGNED)";

const LOCK: &str = "INSERT INTO lockkit_fences VALUES (?, 0) ON DUPLICATE KEY UPDATE fence = fence";

type SqlxTransaction<'t> = sqlx::Transaction<'t, sqlx::MySql>;

impl sealed::Sealed for SqlxTransaction<'_> {}

#[async_trait]
impl Transaction for SqlxTransaction<'_> {
    async fn lock(&mut self, key: &Key) -> Result<()> {
        let lock = sqlx::query(LOCK).bind(key.as_str().as_bytes()).execute(&mut **self).await;
        lock.map(drop).map_err(|error| convert_error(error, MYSQL_TABLE))
    }

    async fn check(&mut self, check: &FenceCheck) -> Result<i64> {
        let query = sqlx::query(MYSQL_CHECK).bind(check.name()).bind(check.token());
        let done = query.execute(&mut **self).await;
        let done = done.map_err(|error| convert_error(error, MYSQL_TABLE))?;
        Ok(i64::try_from(done.last_insert_id()).unwrap_or(i64::MAX))
    }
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
