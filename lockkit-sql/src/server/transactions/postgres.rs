//! The statements for PostgreSQL.
//!
//! They are sent as text. sqlx would prepare them once per connection, but behind a pooler each
//! transaction can run in another session.

use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use lockkit_core::fencing::{FenceCheck, POSTGRES_CHECK, POSTGRES_IDLE_LIMIT};
use lockkit_core::{Key, Result};
use sqlx::{AssertSqlSafe, Executor as _, Row as _};

use super::{POSTGRES_TABLE, Transaction, convert_error, sealed};
use crate::server::format::dialect::Dialect;
use crate::server::format::statement::{Value, literal};

const LOCK: &str = "INSERT INTO lockkit_fences AS f VALUES ($1, 0) \
                    ON CONFLICT (name) DO UPDATE SET fence = f.fence";

type SqlxTransaction<'t> = sqlx::Transaction<'t, sqlx::Postgres>;

impl Transaction for SqlxTransaction<'_> {}

#[async_trait]
impl sealed::Statements for SqlxTransaction<'_> {
    async fn lock(&mut self, keys: &[Key]) -> Result<()> {
        for key in keys {
            let lock = self.execute(inline(LOCK, &[Value::Bytes(key.as_str().as_bytes())])).await;
            lock.map_err(|error| convert_error(error, POSTGRES_TABLE))?;
        }
        Ok(())
    }

    async fn check(&mut self, checks: &[FenceCheck]) -> Result<()> {
        for check in checks {
            let query =
                inline(POSTGRES_CHECK, &[Value::Bytes(check.name()), Value::Int(check.token())]);
            let latest = self.fetch_one(query).await.and_then(|row| row.try_get(0));
            check.verify(latest.map_err(|error| convert_error(error, POSTGRES_TABLE))?)?;
        }
        Ok(())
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
            tx.execute(inline(POSTGRES_IDLE_LIMIT, &[Value::Int(millis)])).await?;
            Ok(tx)
        })
    }

    fn as_transaction<'a>(tx: &'a mut SqlxTransaction<'static>) -> &'a mut dyn Transaction {
        tx
    }
}

/// Replaces `$1`, `$2` and so on in `sql` with the literals of `values`.
fn inline(sql: &str, values: &[Value<'_>]) -> sqlx::RawSql {
    let mut text = sql.to_owned();
    for (number, value) in (1..).zip(values) {
        text = text.replace(&format!("${number}"), &literal(Dialect::Postgres, Some(*value)));
    }
    sqlx::raw_sql(AssertSqlSafe(text))
}
