use lockkit::prelude::*;
use lockkit::sql::{SqlOptions, Strategy};
use lockkit::{Names, Settings, SqlLock};

/// With a URL, this is `postgres://HOST/DB?strategy=advisory&names=raw&fences=false`.
pub fn connect(pool: &sqlx::PgPool) -> lockkit::Result<SqlLock> {
    let mut options = SqlOptions::default();
    options.strategy = Strategy::Advisory;
    options.names = Names::Raw;
    options.fences = false;
    SqlLock::from_postgres_pool(pool, Settings::default(), options)
}

/// Replaces `SELECT pg_advisory_lock(hashtextextended('reindex', 0))`.
pub async fn reindex(
    locks: &SqlLock,
    pool: &sqlx::PgPool,
    work: impl Future<Output = ()> + Send,
) -> Result<(), Box<dyn std::error::Error>> {
    let hash = sqlx::query_scalar("SELECT hashtextextended('reindex', 0)");
    let key: i64 = hash.fetch_one(pool).await?;
    Ok(locks.with(key.to_string(), |_| work).await?)
}
