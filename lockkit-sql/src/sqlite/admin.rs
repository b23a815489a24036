//! Operations that are not part of a claim.

use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use lockkit_core::internal::{Check, Finding, Level, Status, rounded};
use lockkit_core::listing::behind;
use lockkit_core::{Admin, Cursor, Error, Holder, Key, Page, Result, Server, Which};
use sqlx::Row;
use sqlx::sqlite::SqliteRow;

use crate::common::snapshot::is_selected;
use crate::common::strategy::Strategy;
use crate::common::table::TableName;
use crate::common::version::{VersionRow, required_token};
use crate::common::watermark::{page_of, remaining_names};
use crate::sqlite::client::Client;
use crate::sqlite::format::Statement;

/// The number of keys that one page scans, whether or not they are held.
const PAGE_SIZE: usize = 500;

#[async_trait]
impl Admin for Client {
    /// Checks that this client can write to the table, unless it is read-only.
    async fn ping(&self, timeout: Duration) -> Result<()> {
        let db = &self.db;
        if db.core.is_read_only() {
            return self.check_existence(timeout).await;
        }
        let probe = if db.uses_versions() { &db.versions.probe } else { &db.statements.probe };
        self.write(timeout, |_| sqlx::query(probe.sql())).await.map(drop)
    }

    async fn inspect(&self, key: &Key, timeout: Duration) -> Result<Option<Holder>> {
        if self.db.uses_versions() {
            return Ok(self.read_version(key, timeout).await?.and_then(VersionRow::into_holder));
        }
        Ok(self.read_claims(key, timeout).await?.holder())
    }

    async fn list(&self, prefix: &str, from: Option<&Cursor>, timeout: Duration) -> Result<Page> {
        let db = &self.db;
        let list = if db.uses_versions() { &db.versions.list } else { &db.statements.list };
        let from = from.map_or(prefix.as_bytes(), Cursor::as_bytes);
        let query = |now| {
            sqlx::query(list.sql())
                .bind(&db.boot.id[..])
                .bind(now)
                .bind(from.to_vec())
                .bind(behind(prefix.as_bytes()))
                .bind(i64::try_from(PAGE_SIZE).unwrap_or(i64::MAX))
        };
        let keys =
            self.read(timeout, query, |rows, _| rows.iter().map(decode_key).collect()).await?;
        Ok(Page::in_order(keys, PAGE_SIZE))
    }

    /// Releases the unexpired claims that `which` selects, and returns whether there were any.
    async fn force_release(&self, key: &Key, which: Which, timeout: Duration) -> Result<bool> {
        let (name, boot) = (key.as_str().as_bytes(), &self.db.boot.id[..]);
        if self.db.uses_versions() {
            let row = self.read_version(key, timeout).await?;
            let Some(row) = row.filter(|row| is_selected(which, row.version, row.token)) else {
                return Ok(false);
            };
            let statement = &self.db.versions.force_release;
            let token = required_token(which).map(|token| token.as_bytes().to_vec());
            let query = |now| {
                let query = sqlx::query(statement.sql()).bind(name).bind(row.version);
                query.bind(boot).bind(now).bind(token.clone())
            };
            return self.write(timeout, query).await;
        }
        let statements = &self.db.statements;
        let query = |statement: &Statement, now: i64| {
            sqlx::query(statement.sql()).bind(name).bind(boot).bind(now)
        };
        match which {
            Which::Whoever => {
                self.write(timeout, |now| query(&statements.force_release, now)).await
            }
            Which::Fence(fence) => {
                // A fencing token outside SQLite's integer range matches no claim.
                let id = i64::try_from(fence).unwrap_or(-1);
                self.write(timeout, |now| query(&statements.force_fence, now).bind(id)).await
            }
            Which::Token(token) => {
                let token = token.as_bytes().as_slice();
                self.write(timeout, |now| query(&statements.force_token, now).bind(token)).await
            }
            _ => Err(Error::unsupported("sqlite", "forced release with this holder selector")),
        }
    }

    /// SQLite has no server, so this describes the file only if there is something to report.
    async fn servers(&self, timeout: Duration) -> Result<Vec<Server>> {
        let finding = self.bounded(timeout, self.diagnose_watermarks(timeout)).await?;
        let Some(finding) = finding else { return Ok(Vec::new()) };
        let mut file = Server::new(self.db.path.display().to_string());
        file.add(Finding::new(Check::JobRecords, Status::Failed, finding).level(Level::Note));
        Ok(vec![file])
    }

    async fn watermark(&self, name: &Key, timeout: Duration) -> Result<u64> {
        Ok(self.watermarks(std::slice::from_ref(name), timeout).await?.pop().unwrap_or(0))
    }

    async fn watermarks(&self, names: &[Key], timeout: Duration) -> Result<Vec<u64>> {
        self.bounded(timeout, self.read_watermarks(names, timeout)).await
    }

    async fn raise_watermark(&self, name: &Key, value: u64, timeout: Duration) -> Result<()> {
        self.bounded(timeout, self.write_watermark(name, value.cast_signed(), timeout)).await
    }

    async fn remove_watermark(&self, name: &Key, timeout: Duration) -> Result<bool> {
        self.bounded(timeout, self.delete_watermark(name, timeout)).await
    }

    async fn list_watermarks(
        &self,
        prefix: &str,
        from: Option<&Cursor>,
        timeout: Duration,
    ) -> Result<Page> {
        let names = self.read_watermark_names(remaining_names(prefix, from), timeout);
        Ok(page_of(&self.bounded(timeout, names).await?))
    }

    /// A statement that times out on a locked file reports the cause, which cancelling would hide.
    fn timeout_error(&self, _: Duration) -> Option<Error> {
        None
    }
}

impl Client {
    /// Opens the file. If only the file itself is missing, it may not have been used yet.
    async fn check_existence(&self, timeout: Duration) -> Result<()> {
        let db = &self.db;
        let has_directory = |path: &Path| path.parent().is_some_and(Path::is_dir);
        if db.is_left_missing().await? && db.blocking.run(has_directory).await? {
            let file = db.path.display();
            db.core.warn(format!("`{file}` does not exist, so it has no locks or jobs"));
            return Ok(());
        }
        self.reader.acquire(db, timeout).await.map(drop)
    }

    /// Limits `request` to `timeout` even if the disk hangs.
    async fn bounded<T>(
        &self,
        timeout: Duration,
        request: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        tokio::time::timeout(timeout, request).await.map_err(|_| {
            let file = self.db.path.display();
            Error::unavailable(format!(
                "a request to `{file}` timed out after {timeout:?}",
                timeout = rounded(timeout)
            ))
        })?
    }
}

/// Decodes a key and whether it is held.
fn decode_key(row: &SqliteRow) -> sqlx::Result<(String, bool)> {
    let name: Vec<u8> = row.try_get(0)?;
    Ok((String::from_utf8_lossy(&name).into_owned(), row.try_get(1)?))
}

/// The benchmark baseline: an insert and a delete, each in its own transaction. It has its own
/// statements, because reusing a strategy's would hide regressions in that strategy.
#[derive(Debug, Clone)]
pub(super) struct Baseline([Statement; 2]);

impl Baseline {
    pub(super) fn new(strategy: Strategy, table: &TableName) -> Self {
        let column = if strategy == Strategy::Version { "version" } else { "mode" };
        let table = table.as_str();
        // The row is already expired, so it holds nothing.
        let insert = format!(
            "INSERT OR IGNORE INTO \"{table}\" (key, {column}, token, boot, since, expires) \
             VALUES (?1, 0, x'', x'', 0, 0)"
        );
        let delete = format!("DELETE FROM \"{table}\" WHERE key = ?1");
        Self([insert, delete].map(Statement::new))
    }

    /// Runs both statements on a row whose name differs from `key`, so the key's lock is
    /// unaffected.
    pub(super) async fn write(&self, client: &Client, key: &Key, timeout: Duration) -> Result<()> {
        let name = [b"\0", key.as_str().as_bytes()].concat();
        for statement in &self.0 {
            let mut conn = client.writer.acquire(&client.db, timeout).await?;
            while let Err(error) =
                conn.execute(sqlx::query(statement.sql()).bind(name.clone())).await
            {
                conn.prepare_retry(error).await?;
            }
        }
        Ok(())
    }
}
