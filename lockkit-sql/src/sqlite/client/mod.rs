//! A client's connections to the SQLite database file. After a statement, the client checks that
//! the open file is still the one at the configured path, because it may have been deleted or
//! replaced.

mod blocking;
pub(crate) mod boot;
mod connection;
pub(crate) mod database;
pub(crate) mod dedicated;
pub(crate) mod file;
mod open;
pub(crate) mod retry;

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use lockkit_core::support::{redact_path, rounded};
use lockkit_core::{Deadline, Error, Holder, Key, Result};
use sqlx::sqlite::SqliteRow;

use self::boot::ClockSample;
use self::database::Database;
use self::dedicated::{BoundQuery, ConnectionGuard, DedicatedConnection};
use self::file::FileId;
use self::retry::{Accept, retry};
use crate::common::snapshot::KeySnapshot;
use crate::common::version::VersionRow;
use crate::sqlite::error::{explain, is_missing_table};
use crate::sqlite::format::baseline::BaselineWrites;
use crate::sqlite::format::table::decode_claims;
use crate::sqlite::format::version::decode_version;

/// The minimum interval between a client's sweeps. A sweep deletes the expired rows of all keys.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// The connections that all claims of one client share.
pub(crate) struct Client {
    pub(crate) db: Database,
    /// Serves acquire attempts and releases, so all inserts and deletes of a claim run in order.
    pub(crate) writer: DedicatedConnection,
    /// Serves expiry updates, which must not queue behind acquire attempts.
    pub(crate) renewer: DedicatedConnection,
    pub(crate) reader: DedicatedConnection,
    pub(super) baseline: BaselineWrites,
    last_sweep: AtomicI64,
}

impl Client {
    pub(crate) fn new(db: Database) -> Self {
        Self {
            baseline: BaselineWrites::new(db.options.strategy, &db.table),
            db,
            writer: DedicatedConnection::default(),
            renewer: DedicatedConnection::default(),
            reader: DedicatedConnection::default(),
            last_sweep: AtomicI64::new(0),
        }
    }

    /// Runs the statement that `query` builds and passes its rows to `decode`. `query` and `decode`
    /// receive the current timestamp. Retries if the database file is locked or was replaced.
    pub(crate) async fn read<T>(
        &self,
        deadline: Deadline,
        query: impl Fn(i64) -> BoundQuery,
        decode: fn(&[SqliteRow], i64) -> sqlx::Result<T>,
    ) -> Result<T> {
        if self.db.is_left_missing().await? {
            return decode(&[], 0).map_err(|error| explain(&self.db.path, error));
        }

        let mut conn = self.reader.acquire(&self.db, deadline).await?;
        retry!(conn, Accept::CurrentFile, {
            let now = self.db.boot.now().timestamp;
            match conn.rows(query(now)).await {
                Err(error) if self.db.core.is_read_only() && is_missing_table(&error) => {
                    decode(&[], 0)
                }
                rows => rows.and_then(|rows| decode(&rows, now)),
            }
        })
    }

    /// Like [`read`](Self::read), for a write. Returns whether it affected any row.
    pub(crate) async fn write(
        &self,
        deadline: Deadline,
        query: impl Fn(i64) -> BoundQuery,
    ) -> Result<bool> {
        let mut conn = self.writer.acquire(&self.db, deadline).await?;
        let done = retry!(
            conn,
            Accept::CurrentFile,
            conn.execute(query(self.db.boot.now().timestamp)).await
        )?;
        Ok(done.rows_affected() > 0)
    }

    /// Runs a statement that changes the expiry of `claims` claims that were granted in `file`.
    /// Returns the time that `query` received, or `None` if any of the claims is no longer held.
    pub(crate) async fn update_expiry(
        &self,
        file: Option<FileId>,
        claims: usize,
        deadline: Deadline,
        query: impl Fn(ClockSample) -> BoundQuery,
    ) -> Result<Option<ClockSample>> {
        if file != self.db.file().await? {
            return Ok(None);
        }

        let mut conn = self.renewer.acquire(&self.db, deadline).await?;
        conn.refresh().await?;
        let (done, now) = retry!(conn, Accept::AnyFile, {
            let now = self.db.boot.now();
            conn.execute(query(now)).await.map(|done| (done, now))
        })?;

        // If the file was deleted or replaced during the update, other clients cannot see the claims.
        let are_held = done.rows_affected() >= claims as u64 && file == self.db.file().await?;
        Ok(are_held.then_some(now))
    }

    /// Reads the claims of `key`, for the `table` strategy.
    pub(crate) async fn read_claims(&self, key: &Key, deadline: Deadline) -> Result<KeySnapshot> {
        let read = &self.db.statements.read;
        let boot = &self.db.boot.id[..];
        let query =
            |now| sqlx::query(read.sql()).bind(key.as_str().as_bytes()).bind(boot).bind(now);
        self.read(deadline, query, decode_claims).await
    }

    /// Reads the row of `key`, for the `version` strategy.
    pub(crate) async fn read_version(
        &self,
        key: &Key,
        deadline: Deadline,
    ) -> Result<Option<VersionRow>> {
        let query = |now| {
            let query = sqlx::query(self.db.versions.read.sql()).bind(key.as_str().as_bytes());
            // The statement does not use the claim token, `?2`.
            query.bind(&b""[..]).bind(&self.db.boot.id[..]).bind(now)
        };
        self.read(deadline, query, decode_version).await
    }

    /// Reads the current holder of `key`, for either strategy.
    pub(crate) async fn read_holder(
        &self,
        key: &Key,
        deadline: Deadline,
    ) -> Result<Option<Holder>> {
        if self.db.uses_versions() {
            return Ok(self.read_version(key, deadline).await?.and_then(VersionRow::into_holder));
        }
        Ok(self.read_claims(key, deadline).await?.holder())
    }

    /// Awaits `request` until `deadline`, even if the disk hangs.
    pub(crate) async fn within<T>(
        &self,
        deadline: Deadline,
        request: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        deadline.limit(request).await.map_err(|_| {
            let file = redact_path(&self.db.path);
            let timeout = rounded(deadline.timeout());
            Error::unavailable(format!("a request to `{file}` timed out after {timeout:?}"))
        })?
    }

    /// Deletes the expired claims of all keys, at most once per [`SWEEP_INTERVAL`]. Without this, a
    /// killed process's row would remain until its key is acquired again, which may never happen.
    /// Errors are ignored.
    pub(crate) async fn sweep(&self, conn: &mut ConnectionGuard<'_>) {
        let now = self.db.boot.now().timestamp;
        let last = self.last_sweep.load(Ordering::Relaxed);
        let interval = i64::try_from(SWEEP_INTERVAL.as_nanos()).unwrap_or(i64::MAX);
        if last != 0 && now.saturating_sub(last) < interval {
            return;
        }
        self.last_sweep.store(now, Ordering::Relaxed);
        let query =
            sqlx::query(self.db.statements.sweep.sql()).bind(&self.db.boot.id[..]).bind(now);
        let _ = conn.execute(query).await;
    }

    pub(crate) async fn close(&self) {
        self.writer.close(&self.db).await;
        self.renewer.close(&self.db).await;
        self.reader.close(&self.db).await;
    }
}
