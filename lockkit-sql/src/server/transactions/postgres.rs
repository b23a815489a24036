//! The statements for PostgreSQL.

use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use lockkit_core::fencing::{FenceCheck, POSTGRES_CHECK, POSTGRES_IDLE_LIMIT};
use lockkit_core::{Key, Result};

use super::{POSTGRES_TABLE, Transaction, convert_error, sealed};

const LOCK: &str = "INSERT INTO lockkit_fences AS f VALUES ($1, 0) \
                    ON CONFLICT (name) DO UPDATE SET fence = f.fence";

type SqlxTransaction<'t> = sqlx::Transaction<'t, sqlx::Postgres>;

impl sealed::Sealed for SqlxTransaction<'_> {}

#[async_trait]
impl Transaction for SqlxTransaction<'_> {
    async fn lock(&mut self, key: &Key) -> Result<()> {
        let lock = sqlx::query(LOCK).bind(key.as_str().as_bytes()).execute(&mut **self).await;
        lock.map(drop).map_err(|error| convert_error(error, POSTGRES_TABLE))
    }

    async fn check(&mut self, check: &FenceCheck) -> Result<i64> {
        let query = sqlx::query_scalar(POSTGRES_CHECK).bind(check.name()).bind(check.token());
        query.fetch_one(&mut **self).await.map_err(|error| convert_error(error, POSTGRES_TABLE))
    }
}

impl sealed::Database for sqlx::Postgres {
    fn begin_with_idle_limit(
        pool: &sqlx::PgPool,
        limit: Duration,
    ) -> BoxFuture<'_, sqlx::Result<SqlxTransaction<'static>>> {
        Box::pin(async move {
            let millis = i64::try_from(limit.as_millis()).unwrap_or(i64::MAX);
            let mut tx = pool.begin().await?;
            sqlx::query(POSTGRES_IDLE_LIMIT).bind(millis).execute(&mut *tx).await?;
            Ok(tx)
        })
    }

    fn as_transaction<'a>(tx: &'a mut SqlxTransaction<'static>) -> &'a mut dyn Transaction {
        tx
    }
}
