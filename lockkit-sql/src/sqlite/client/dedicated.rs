//! A single connection that is dedicated to one purpose and serves one request at a time.
//!
//! A pool would not help, because SQLite allows only one writer. Queueing on an async mutex is
//! cheaper than SQLite's busy handler, which sleeps and retries. A single connection also preserves
//! order: a release runs after any cancelled request that preceded it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use lockkit_core::support::{jitter, redact_path, rounded};
use lockkit_core::{Deadline, Error, Priority, Result};
use sqlx::query::Query;
use sqlx::sqlite::{Sqlite, SqliteArguments, SqliteQueryResult, SqliteRow};
use sqlx::{AssertSqlSafe, Executor, SqliteConnection};
use tokio::sync::{Mutex, MutexGuard};

use super::database::Database;
use super::file::FileId;
use super::open;
use super::open::OpenFile;
use super::retry::Accept;
use crate::sqlite::error::{FailureKind, classify, explain};
use crate::sqlite::format::fencing;

/// The mean delay before retrying a statement that found the file locked.
const BUSY_RETRY_DELAY: Duration = Duration::from_micros(1750);

/// A statement with its bound parameters.
pub(crate) type BoundQuery = Query<'static, Sqlite, SqliteArguments>;

/// A connection that is opened on first use and reopened when it becomes unusable.
#[derive(Debug, Default)]
pub(crate) struct DedicatedConnection {
    slot: Mutex<Option<OpenFile>>,
    /// Whether the client is closed. Later requests still work, but close the connection
    /// afterwards.
    closed: AtomicBool,
}

impl DedicatedConnection {
    /// Waits for exclusive use of the connection, and opens it if necessary. The file may have been
    /// replaced, which [`Accept::CurrentFile`] detects after the statement.
    pub(crate) async fn acquire<'a>(
        &'a self,
        db: &'a Database,
        deadline: Deadline,
    ) -> Result<ConnectionGuard<'a>> {
        let busy_until = busy_limit(deadline).end().into_std();
        let mut conn = self.lock(db, deadline.remaining()).await?;
        conn.busy_until = busy_until;
        if conn.slot.is_none() {
            conn.refresh().await?;
        }
        Ok(conn)
    }

    /// Waits for exclusive use of the connection, without opening it.
    pub(crate) async fn lock<'a>(
        &'a self,
        db: &'a Database,
        timeout: Duration,
    ) -> Result<ConnectionGuard<'a>> {
        let deadline = Instant::now() + timeout;
        // Setting a timer wakes the thread that drives timers, so try without one first.
        let slot = match self.slot.try_lock() {
            Ok(slot) => slot,
            Err(_) => tokio::time::timeout(timeout, self.slot.lock()).await.map_err(|_| {
                Error::unavailable(format!(
                    "timed out after {timeout:?} waiting for earlier requests to the database `{}`",
                    redact_path(&db.path),
                    timeout = rounded(timeout)
                ))
            })?,
        };
        Ok(ConnectionGuard {
            slot,
            closed: &self.closed,
            db,
            deadline,
            busy_until: deadline,
            reopened: false,
        })
    }

    /// Closes the connection. Each later request opens a temporary one.
    pub(crate) async fn close(&self, db: &Database) {
        // Lets a request in progress finish first.
        let mut slot = self.slot.lock().await;
        self.closed.store(true, Ordering::Release);
        // The last connection to close deletes SQLite's log. Two that close at once can both
        // leave it behind, so earlier ones finish first.
        db.closing.finished().await;
        *slot = None;
        db.closing.finished().await;
    }
}

/// How long a request waits for a file that another connection has locked.
///
/// A renewal must not miss a moment in which the file is free, so it stops just in time to name the
/// cause of the loss. Any other request soon reports the cause and frees the connection, and the engine
/// repeats it.
fn busy_limit(deadline: Deadline) -> Deadline {
    match deadline.priority() {
        Priority::Renewal => deadline.with_reserve(),
        _ => deadline.one_request(),
    }
}

/// Exclusive use of a [`DedicatedConnection`].
pub(crate) struct ConnectionGuard<'a> {
    slot: MutexGuard<'a, Option<OpenFile>>,
    closed: &'a AtomicBool,
    db: &'a Database,
    deadline: Instant,
    /// Until when a statement is retried while the file is locked.
    busy_until: Instant,
    reopened: bool,
}

impl Drop for ConnectionGuard<'_> {
    fn drop(&mut self) {
        if self.closed.load(Ordering::Acquire) {
            *self.slot = None;
        }
    }
}

impl ConnectionGuard<'_> {
    /// Runs a statement that returns no rows.
    ///
    /// # Cancel safety
    /// Once polled, the statement may take effect. Later statements on this connection run after
    /// it.
    pub(crate) async fn execute(
        &mut self,
        query: BoundQuery,
    ) -> Result<SqliteQueryResult, sqlx::Error> {
        query.execute(self.conn()?).await
    }

    /// Runs a statement and returns all its rows.
    ///
    /// sqlx's `fetch_one` and `fetch_optional` return the first row before the commit, so they
    /// would hide a failed commit.
    ///
    /// # Cancel safety
    /// As [`execute`](Self::execute).
    pub(crate) async fn rows(&mut self, query: BoundQuery) -> Result<Vec<SqliteRow>, sqlx::Error> {
        query.fetch_all(self.conn()?).await
    }

    /// Sets whether the following commits wait for `fsync`, whatever the configured durability.
    ///
    /// # Cancel safety
    /// If dropped, either setting may apply until the next call.
    pub(crate) async fn force_sync(&mut self, on: bool) -> Result<(), sqlx::Error> {
        // Unlike `FULL`, it also makes the deletion of a rollback journal durable.
        const EXTRA: i64 = 3;
        let open = self.open()?;
        let conn = open.conn.get()?;
        let configured = match open.configured_sync {
            Some(level) => level,
            None if on => sqlx::query_scalar("PRAGMA synchronous").fetch_one(&mut *conn).await?,
            None => return Ok(()),
        };
        open.configured_sync = Some(configured);
        let level = if on { EXTRA } else { configured };
        conn.execute(AssertSqlSafe(format!("PRAGMA synchronous = {level}"))).await?;
        open.configured_sync = on.then_some(configured);
        Ok(())
    }

    /// Whether raising the claims table's fencing counter to `floor` must wait for `fsync`.
    pub(crate) async fn counter_needs_sync(&mut self, floor: i64) -> Result<bool, sqlx::Error> {
        let read = &self.db.statements.counter;
        let open = self.open()?;
        if fencing::needs_sync(open.counter, floor) {
            open.counter = sqlx::query_scalar(read.sql()).fetch_one(open.conn.get()?).await?;
        }
        Ok(fencing::needs_sync(open.counter, floor))
    }

    /// Fails if the connection was never opened or was closed after an error.
    fn open(&mut self) -> Result<&mut OpenFile, sqlx::Error> {
        self.slot.as_mut().ok_or(sqlx::Error::WorkerCrashed)
    }

    fn conn(&mut self) -> Result<&mut SqliteConnection, sqlx::Error> {
        self.open()?.conn.get()
    }

    /// The file that the connection has open.
    pub(crate) fn file(&self) -> Option<FileId> {
        self.slot.as_ref().map(|open| open.file)
    }

    /// Whether the open file is still the one at the configured path.
    async fn is_current(&self) -> Result<bool> {
        Ok(self.slot.is_some() && self.file() == self.db.file().await?)
    }

    /// Reopens the connection unless it [is current](Self::is_current).
    pub(crate) async fn refresh(&mut self) -> Result<()> {
        if !self.is_current().await? {
            *self.slot = None;
            *self.slot = Some(open::open(self.db, self.deadline, self.busy_until).await?);
        }
        Ok(())
    }

    /// Returns `None` if the statements must be repeated, and prepares the connection for that.
    pub(crate) async fn check_result<T>(
        &mut self,
        result: sqlx::Result<T>,
        accept: Accept,
    ) -> Result<Option<T>> {
        match result {
            Ok(value) if accept == Accept::AnyFile || self.is_current().await? => {
                return Ok(Some(value));
            }
            Ok(_) => self.refresh().await?,
            Err(error) => self.prepare_retry(error).await?,
        }
        Ok(None)
    }

    /// Handles a failed statement: sleeps if the database is busy, or reopens it once if it has
    /// moved. Returns `Ok` if the caller should retry, or the error if it is permanent or time has
    /// run out.
    async fn prepare_retry(&mut self, error: sqlx::Error) -> Result<()> {
        match classify(&error) {
            FailureKind::Busy => {
                let delay = jitter(BUSY_RETRY_DELAY);
                if Instant::now() + delay >= self.busy_until {
                    return Err(explain(&self.db.path, error));
                }
                tokio::time::sleep(delay).await;
                Ok(())
            }
            FailureKind::Moved if !self.reopened => {
                self.reopened = true;
                *self.slot = None;
                self.refresh().await
            }
            _ => {
                *self.slot = None;
                Err(self.db.blocking.run(|path| explain(path, error)).await?)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_renewal_waits_for_a_locked_file_beyond_op_timeout() {
        let op_timeout = Duration::from_secs(2);
        let deadline = Deadline::new(op_timeout * 100, op_timeout);
        for priority in [Priority::Acquire, Priority::Release] {
            assert_eq!(busy_limit(deadline.with_priority(priority)).timeout(), op_timeout);
        }

        let renewal = busy_limit(deadline.with_priority(Priority::Renewal));
        assert!(renewal.timeout() > op_timeout * 50);
        assert!(renewal.timeout() <= deadline.timeout() - op_timeout / 8);
    }
}
