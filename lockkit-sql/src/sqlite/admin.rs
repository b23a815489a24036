//! Operations that are not part of a claim.

use std::path::Path;
use std::sync::Arc;

use lockkit_core::support::{Check, Finding, Level, Status, redact_path};
use lockkit_core::{
    AdminOps, Baseline, Cursor, Deadline, Error, Holder, Key, Page, Result, Server, Which,
};
use sqlx::Row;
use sqlx::sqlite::SqliteRow;

use crate::common::listing::{PAGE_SIZE, page_of, remaining_names};
use crate::common::snapshot::is_selected;
use crate::common::version::required_token;
use crate::sqlite::client::Client;
use crate::sqlite::client::retry::{Accept, retry};
use crate::sqlite::format::Statement;

/// Requests to the lock table are not cancelled at their deadline. A statement that times out on a
/// locked file reports the cause, which cancelling would hide.
impl AdminOps for Client {
    /// Checks that this client can write to the table, unless it is read-only.
    async fn ping(&self, deadline: Deadline) -> Result<()> {
        let db = &self.db;
        if db.core.is_read_only() {
            return self.check_existence(deadline).await;
        }
        let probe = if db.uses_versions() { &db.versions.probe } else { &db.statements.probe };
        self.write(deadline, |_| sqlx::query(probe.sql())).await.map(drop)
    }

    async fn inspect(&self, key: &Key, deadline: Deadline) -> Result<Option<Holder>> {
        self.read_holder(key, deadline).await
    }

    async fn list(&self, prefix: &str, from: Option<&Cursor>, deadline: Deadline) -> Result<Page> {
        let db = &self.db;
        let list = if db.uses_versions() { &db.versions.list } else { &db.statements.list };
        let range = remaining_names(prefix, from);
        let query = |now| {
            sqlx::query(list.sql())
                .bind(&db.boot.id[..])
                .bind(now)
                .bind(&range.start[..])
                .bind(&range.end[..])
                .bind(i64::try_from(PAGE_SIZE).unwrap_or(i64::MAX))
        };
        let keys =
            self.read(deadline, query, |rows, _| rows.iter().map(decode_key).collect()).await?;
        Ok(Page::in_order(keys, PAGE_SIZE))
    }

    /// Releases the unexpired claims that `which` selects, and returns whether there were any.
    async fn force_release(&self, key: &Key, which: Which, deadline: Deadline) -> Result<bool> {
        let name = key.as_str().as_bytes();
        let boot = &self.db.boot.id[..];
        if self.db.uses_versions() {
            let row = self.read_version(key, deadline).await?;
            let Some(row) = row.filter(|row| is_selected(which, row.version, row.token)) else {
                return Ok(false);
            };
            let statement = &self.db.versions.force_release;
            let token = required_token(which).map(|token| token.as_bytes().to_vec());
            let query = |now| {
                let query = sqlx::query(statement.sql()).bind(name).bind(row.version);
                query.bind(boot).bind(now).bind(token.clone())
            };
            return self.write(deadline.restarted(), query).await;
        }
        let statements = &self.db.statements;
        let query = |statement: &Statement, now: i64| {
            sqlx::query(statement.sql()).bind(name).bind(boot).bind(now)
        };
        match which {
            Which::Whoever => {
                self.write(deadline, |now| query(&statements.force_release, now)).await
            }
            Which::Fence(fence) => {
                // A fencing token outside SQLite's integer range matches no claim.
                let id = i64::try_from(fence).unwrap_or(-1);
                self.write(deadline, |now| query(&statements.force_fence, now).bind(id)).await
            }
            Which::Token(token) => {
                let token = token.as_bytes().as_slice();
                self.write(deadline, |now| query(&statements.force_token, now).bind(token)).await
            }
            _ => Err(Error::unsupported("sqlite", "forced release with this holder selector")),
        }
    }

    /// SQLite has no server, so this describes the file only if there is something to report.
    async fn servers(&self, deadline: Deadline) -> Result<Vec<Server>> {
        let finding = self.within(deadline, self.diagnose_watermarks(deadline)).await?;
        let Some(finding) = finding else { return Ok(Vec::new()) };
        let mut file = Server::new(redact_path(&self.db.path));
        file.add(Finding::new(Check::JobRecords, Status::Failed, finding).level(Level::Note));
        Ok(vec![file])
    }

    async fn watermark(&self, name: &Key, deadline: Deadline) -> Result<u64> {
        Ok(self.watermarks(std::slice::from_ref(name), deadline).await?.pop().unwrap_or(0))
    }

    async fn watermarks(&self, names: &[Key], deadline: Deadline) -> Result<Vec<u64>> {
        self.within(deadline, self.read_watermarks(names, deadline)).await
    }

    async fn raise_watermark(&self, name: &Key, value: u64, deadline: Deadline) -> Result<()> {
        self.within(deadline, self.write_watermark(name, value.cast_signed(), deadline)).await
    }

    async fn remove_watermark(&self, name: &Key, deadline: Deadline) -> Result<bool> {
        self.within(deadline, self.delete_watermark(name, deadline)).await
    }

    async fn list_watermarks(
        &self,
        prefix: &str,
        from: Option<&Cursor>,
        deadline: Deadline,
    ) -> Result<Page> {
        let names = self.read_watermark_names(remaining_names(prefix, from), deadline);
        Ok(page_of(&self.within(deadline, names).await?))
    }

    fn baseline(self: Arc<Self>, key: &Key) -> Option<Baseline> {
        let core = self.db.core.clone();
        let key = key.clone();
        let deadline = core.deadline(core.op_timeout());
        Some(Baseline::new(&core, async move { self.write_baseline(&key, deadline).await }))
    }
}

impl Client {
    /// Opens the file. If only the file itself is missing, it may not have been used yet.
    async fn check_existence(&self, deadline: Deadline) -> Result<()> {
        let db = &self.db;
        let has_directory = |path: &Path| path.parent().is_some_and(Path::is_dir);
        if db.is_left_missing().await? && db.blocking.run(has_directory).await? {
            let file = redact_path(&db.path);
            db.core.warn(format!("`{file}` does not exist, so it has no locks or jobs"));
            return Ok(());
        }
        self.reader.acquire(db, deadline).await.map(drop)
    }

    /// Writes a row whose name differs from `key`, so the key's lock is unaffected.
    async fn write_baseline(&self, key: &Key, deadline: Deadline) -> Result<()> {
        let name = [b"\0", key.as_bytes()].concat();
        for statement in &self.baseline.0 {
            let mut conn = self.writer.acquire(&self.db, deadline.restarted()).await?;
            let query = || sqlx::query(statement.sql()).bind(name.clone());
            retry!(conn, Accept::AnyFile, conn.execute(query()).await)?;
        }
        Ok(())
    }
}

/// Decodes a key and whether it is held.
fn decode_key(row: &SqliteRow) -> sqlx::Result<(String, bool)> {
    let name: Vec<u8> = row.try_get(0)?;
    Ok((String::from_utf8_lossy(&name).into_owned(), row.try_get(1)?))
}
