//! Reads, lists, raises and removes watermarks, and creates their table on the first raise.

use std::ops::Range;

use lockkit_core::support::redact_path;
use lockkit_core::{Deadline, Error, Key, Result};
use sqlx::sqlite::SqliteRow;
use sqlx::{AssertSqlSafe, Row};

use crate::common::watermark::decode_values;
use crate::sqlite::client::Client;
use crate::sqlite::client::dedicated::{BoundQuery, ConnectionGuard};
use crate::sqlite::client::retry::{Accept, retry};
use crate::sqlite::error::explain;

impl Client {
    /// Reads all `names` from one snapshot.
    pub(super) async fn read_watermarks(
        &self,
        names: &[Key],
        deadline: Deadline,
    ) -> Result<Vec<u64>> {
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let text = self.db.watermarks.read(names.len());
        let read = || {
            let mut query = sqlx::query(AssertSqlSafe(text.clone()));
            for name in names {
                query = query.bind(name.as_str().as_bytes());
            }
            query
        };
        let rows = self.select_watermarks(read, deadline).await?;
        let found = rows.iter().map(|row| (row.try_get(0).ok(), row.try_get(1).ok()));
        decode_values(&self.db.table, names.len(), found)
    }

    /// Returns one page of the names in `range`.
    pub(super) async fn read_watermark_names(
        &self,
        range: Range<Vec<u8>>,
        deadline: Deadline,
    ) -> Result<Vec<Vec<u8>>> {
        let list = &self.db.watermarks.list;
        let query = || sqlx::query(list.sql()).bind(&range.start[..]).bind(&range.end[..]);
        let rows = self.select_watermarks(query, deadline).await?;
        let names = rows.iter().map(|row| row.try_get(0)).collect::<sqlx::Result<_>>();
        names.map_err(|error| explain(&self.db.path, error))
    }

    /// Describes what keeps jobs from recording their runs, with the remedy. It changes nothing.
    pub(super) async fn diagnose_watermarks(&self, deadline: Deadline) -> Result<Option<String>> {
        let statements = &self.db.watermarks;
        let may_create = self.db.options.migrate;
        let exists = || sqlx::query(statements.exists.sql());
        if may_create || !self.select_watermarks(exists, deadline).await?.is_empty() {
            return Ok(None);
        }
        Ok(Some(format!(
            "scheduled jobs will not work: their table does not exist, and `migrate=false` forbids \
             creating it; run `{}`",
            statements.create
        )))
    }

    /// Runs the statement that `query` builds. A missing table has no rows.
    async fn select_watermarks(
        &self,
        query: impl Fn() -> BoundQuery,
        deadline: Deadline,
    ) -> Result<Vec<SqliteRow>> {
        if self.db.is_left_missing().await? {
            return Ok(Vec::new());
        }
        let mut conn = self.reader.acquire(&self.db, deadline).await?;
        retry!(conn, Accept::CurrentFile, {
            match self.has_watermark_table(&mut conn).await {
                Ok(true) => conn.rows(query()).await,
                missing => missing.map(|_| Vec::new()),
            }
        })
    }

    pub(super) async fn write_watermark(
        &self,
        name: &Key,
        value: i64,
        deadline: Deadline,
    ) -> Result<()> {
        let mut conn = self.writer.acquire(&self.db, deadline).await?;
        let is_raised = retry!(conn, Accept::CurrentFile, {
            let raised = self.try_write_watermark(&mut conn, name, value).await;
            let restored = conn.force_sync(false).await;
            raised.and_then(|raised| restored.map(|()| raised))
        })?;
        if is_raised {
            return Ok(());
        }

        Err(Error::configuration(format!(
            "cannot raise the watermark: `{}` lacks its table, and `migrate=false` forbids \
             creating it; run `{}`",
            redact_path(&self.db.path),
            self.db.watermarks.create
        )))
    }

    /// Returns `false` if the table is missing and may not be created. Leaves `fsync` forced.
    async fn try_write_watermark(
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

    /// Returns whether the watermark existed.
    pub(super) async fn delete_watermark(&self, name: &Key, deadline: Deadline) -> Result<bool> {
        let mut conn = self.writer.acquire(&self.db, deadline).await?;
        retry!(conn, Accept::CurrentFile, {
            let removed = self.try_delete_watermark(&mut conn, name).await;
            let restored = conn.force_sync(false).await;
            removed.and_then(|removed| restored.map(|()| removed))
        })
    }

    /// May leave `fsync` forced.
    async fn try_delete_watermark(
        &self,
        conn: &mut ConnectionGuard<'_>,
        name: &Key,
    ) -> sqlx::Result<bool> {
        if !self.has_watermark_table(conn).await? {
            return Ok(false);
        }
        conn.force_sync(true).await?;
        let remove = sqlx::query(self.db.watermarks.remove.sql()).bind(name.as_str().as_bytes());
        Ok(conn.execute(remove).await?.rows_affected() > 0)
    }

    async fn has_watermark_table(&self, conn: &mut ConnectionGuard<'_>) -> sqlx::Result<bool> {
        Ok(!conn.rows(sqlx::query(self.db.watermarks.exists.sql())).await?.is_empty())
    }
}
