//! The statements for PostgreSQL.

use std::time::Duration;

use async_trait::async_trait;
use lockkit_core::{Error, Key, Result};

use super::{POSTGRES_TABLE, Transaction, convert_error, sealed};

/// Lowers the idle limit to `$1` milliseconds until the transaction ends. Zero means no limit.
const LIMIT_IDLE_TIME: &str = "SELECT set_config(s.name, $1::bigint::text, true) \
    FROM (SELECT 'idle_in_transaction_session_timeout' AS name) AS s \
    WHERE extract(epoch FROM current_setting(s.name)::interval) * 1000 NOT BETWEEN 1 AND $1::bigint";

const LOCK: &str = "INSERT INTO lockkit_fences AS f VALUES ($1, 0) \
                    ON CONFLICT (name) DO UPDATE SET fence = f.fence";

/// Keeps and returns the higher of the stored and the given fencing token.
const CHECK: &str = "INSERT INTO lockkit_fences AS f VALUES ($1, $2) ON CONFLICT (name) \
                     DO UPDATE SET fence = greatest(f.fence, EXCLUDED.fence) RETURNING fence";

type SqlxTransaction<'t> = sqlx::Transaction<'t, sqlx::Postgres>;

impl sealed::Sealed for SqlxTransaction<'_> {}

#[async_trait]
impl Transaction for SqlxTransaction<'_> {
    async fn lock(&mut self, key: &Key) -> Result<()> {
        let lock = sqlx::query(LOCK).bind(key.as_str().as_bytes()).execute(&mut **self).await;
        lock.map(drop).map_err(|error| convert_error(error, POSTGRES_TABLE))
    }

    async fn check(&mut self, key: &Key, fence: i64) -> Result<Option<u64>> {
        let check = sqlx::query_scalar(CHECK).bind(key.as_str().as_bytes()).bind(fence);
        let latest: i64 = check
            .fetch_one(&mut **self)
            .await
            .map_err(|error: sqlx::Error| -> Error { convert_error(error, POSTGRES_TABLE) })?;
        Ok(u64::try_from(latest).ok())
    }
}

#[async_trait]
impl sealed::Database for sqlx::Postgres {
    async fn begin_with_idle_limit(
        pool: &sqlx::PgPool,
        limit: Duration,
    ) -> sqlx::Result<SqlxTransaction<'static>> {
        let millis = i64::try_from(limit.as_millis()).unwrap_or(i64::MAX);
        let mut tx = pool.begin().await?;
        sqlx::query(LIMIT_IDLE_TIME).bind(millis).execute(&mut *tx).await?;
        Ok(tx)
    }

    fn as_transaction<'a>(tx: &'a mut SqlxTransaction<'static>) -> &'a mut dyn Transaction {
        tx
    }
}
