//! Reads and raises watermarks, and creates their table on the first raise.

use std::time::Duration;

use lockkit_core::{Error, Key, Result};
use sqlx::sqlite::SqliteRow;
use sqlx::{AssertSqlSafe, Row};

use crate::sqlite::client::Client;
use crate::sqlite::client::dedicated::ConnectionGuard;

impl Client {
    pub(super) async fn watermark(&self, name: &Key, timeout: Duration) -> Result<u64> {
        let mut conn = self.reader.acquire(&self.db, timeout).await?;
        loop {
            match self.try_read_watermark(&mut conn, name).await {
                Ok(_) if !conn.is_current().await? => conn.refresh().await?,
                Ok(None) => return Ok(0),
                Ok(Some(row)) => return self.db.table.decode_watermark(row.try_get(0).ok()),
                Err(error) => conn.prepare_retry(error).await?,
            }
        }
    }

    async fn try_read_watermark(
        &self,
        conn: &mut ConnectionGuard<'_>,
        name: &Key,
    ) -> sqlx::Result<Option<SqliteRow>> {
        if !self.has_watermark_table(conn).await? {
            return Ok(None);
        }
        let read = sqlx::query(self.db.watermarks.read.sql()).bind(name.as_str().as_bytes());
        Ok(conn.rows(read).await?.pop())
    }

    pub(super) async fn raise_watermark(
        &self,
        name: &Key,
        value: i64,
        timeout: Duration,
    ) -> Result<()> {
        let mut conn = self.writer.acquire(&self.db, timeout).await?;
        loop {
            let raised = self.try_raise_watermark(&mut conn, name, value).await;
            let restored = conn.force_sync(false).await;
            match raised.and_then(|raised| restored.map(|()| raised)) {
                Ok(_) if !conn.is_current().await? => conn.refresh().await?,
                Ok(true) => return Ok(()),
                Ok(false) => {
                    return Err(Error::configuration(format!(
                        "cannot raise the watermark: `{}` lacks its table, and `migrate=false` \
                         forbids creating it; run `{}`",
                        self.db.path.display(),
                        self.db.watermarks.create
                    )));
                }
                Err(error) => conn.prepare_retry(error).await?,
            }
        }
    }

    /// Returns `false` if the table is missing and may not be created. Leaves `fsync` forced.
    async fn try_raise_watermark(
        &self,
        conn: &mut ConnectionGuard<'_>,
        name: &Key,
        value: i64,
    ) -> sqlx::Result<bool> {
        let statements = &self.db.watermarks;
        conn.force_sync(true).await?;
        if !self.has_watermark_table(conn).await? {
            if !self.db.options.migrate {
                return Ok(false);
            }
            conn.execute(sqlx::query(AssertSqlSafe(statements.create.clone()))).await?;
        }
        let raise = sqlx::query(statements.raise.sql()).bind(name.as_str().as_bytes()).bind(value);
        conn.execute(raise).await?;
        Ok(true)
    }

    async fn has_watermark_table(&self, conn: &mut ConnectionGuard<'_>) -> sqlx::Result<bool> {
        Ok(!conn.rows(sqlx::query(self.db.watermarks.exists.sql())).await?.is_empty())
    }
}
