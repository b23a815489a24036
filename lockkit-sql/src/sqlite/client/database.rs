//! The immutable description of a client's database: path, connect options, table and clock.

use std::path::{Path, PathBuf};
use std::time::Duration;

use lockkit_core::{Core, Result};
use sqlx::ConnectOptions;
use sqlx::sqlite::{SqliteConnectOptions, SqliteSynchronous};

use super::blocking::Blocking;
use super::boot::BootClock;
use super::connection::{Closing, Connection};
use super::file::FileId;
use crate::common::strategy::Strategy;
use crate::common::table::TableName;
use crate::sqlite::config::SqliteOptions;
use crate::sqlite::format::table::TableStatements;
use crate::sqlite::format::version::VersionStatements;
use crate::sqlite::format::watermark::WatermarkStatements;

pub(crate) struct Database {
    pub(crate) path: PathBuf,
    pub(crate) blocking: Blocking,
    /// Separate from `blocking`, so that slow connection attempts do not delay renewals.
    connecting: Blocking,
    pub(crate) closing: Closing,
    pub(crate) connect: SqliteConnectOptions,
    /// Whether to switch the file to write-ahead logging. An application's pool keeps its mode.
    pub(crate) wal: bool,
    pub(crate) table: TableName,
    pub(crate) statements: TableStatements,
    pub(crate) versions: VersionStatements,
    pub(crate) watermarks: WatermarkStatements,
    pub(crate) options: SqliteOptions,
    pub(crate) boot: BootClock,
    pub(crate) core: Core,
}

impl Database {
    /// `path` must be absolute. `connect` is set if the options come from an application's pool.
    pub(crate) fn new(
        path: PathBuf,
        connect: Option<SqliteConnectOptions>,
        options: SqliteOptions,
        core: Core,
    ) -> Result<Self> {
        let table = TableName::or_default(options.table.as_deref(), options.strategy)?;
        let wal = connect.is_none();
        let connect = connect.unwrap_or_else(|| default_options(&path));
        Ok(Self {
            connect: required_options(connect.filename(&path), options.migrate),
            blocking: Blocking::new(&path),
            connecting: Blocking::new(&path),
            closing: Closing::default(),
            path,
            wal,
            statements: TableStatements::new(&table),
            versions: VersionStatements::new(&table),
            watermarks: WatermarkStatements::new(&table),
            table,
            boot: BootClock::read(options.any_filesystem)?,
            options,
            core,
        })
    }

    /// Opens a connection. The outer error means that the blocking pool has shut down.
    pub(crate) async fn connect(&self) -> Result<sqlx::Result<Connection>> {
        let mut options = self.connect.clone();
        if self.core.is_read_only() {
            options = options.create_if_missing(false);
        }
        let closing = self.closing.clone();
        self.connecting.run(move |_| Connection::open_blocking(&options, closing)).await
    }

    /// The file that is currently at the path, if any.
    pub(crate) async fn file(&self) -> Result<Option<FileId>> {
        self.blocking.run(FileId::of).await
    }

    /// Whether the file is missing, and the client reads it as empty instead of creating it.
    pub(crate) async fn is_left_missing(&self) -> Result<bool> {
        let is_missing = |path: &Path| matches!(path.try_exists(), Ok(false));
        Ok(self.core.is_read_only()
            && self.options.migrate
            && self.blocking.run(is_missing).await?)
    }

    pub(crate) fn uses_versions(&self) -> bool {
        self.options.strategy == Strategy::Version
    }
}

/// How long SQLite waits for a locked file before lockkit's own retry loop takes over. It is short
/// because an expired request must not block the connection, and SQLite's sleeps grow with each
/// try.
const BUSY_TIMEOUT: Duration = Duration::from_millis(10);

/// The connect options if the application supplies none. The journal mode is set after connecting,
/// because switching it fails when processes race and must be retried.
///
/// With `synchronous=NORMAL`, a commit does not wait for `fsync`. A process crash loses nothing. A
/// power failure can lose the last claims, but the reboot expires those anyway, and
/// [`fencing`](crate::sqlite::format::fencing) keeps fencing tokens from repeating. Platforms
/// without a boot ID use `FULL`.
///
/// A commit writes whole pages and a claim is about 100 bytes, so new files get small pages.
/// Checkpoints wait for `fsync`, so they are made less frequent.
fn default_options(path: &Path) -> SqliteConnectOptions {
    SqliteConnectOptions::new()
        .filename(path)
        .page_size(1024)
        .synchronous(if cfg!(target_os = "linux") {
            SqliteSynchronous::Normal
        } else {
            SqliteSynchronous::Full
        })
        .pragma("wal_autocheckpoint", "4000")
}

/// Applies the options that lockkit needs on every connection.
fn required_options(options: SqliteConnectOptions, migrate: bool) -> SqliteConnectOptions {
    options
        .create_if_missing(migrate)
        .busy_timeout(BUSY_TIMEOUT)
        .thread_name(|id| format!("lockkit-sqlite-{id}"))
        .disable_statement_logging()
}
