//! The public client for SQLite.

use std::fmt;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use lockkit_core::url::ConnectUrl;
use lockkit_core::{
    Admin, AdminOps, Capabilities, Claim, ClaimOps, Consistency, Contender, Core, DistributedLock,
    Error, Failover, Fencing, LeaseKind, Result, Settings,
};
use sqlx::ConnectOptions;
use sqlx::sqlite::{SqliteConnectOptions, SqlitePool};

use crate::common::strategy::Strategy;
use crate::sqlite::client::Client;
use crate::sqlite::client::database::Database;
use crate::sqlite::config;
use crate::sqlite::config::SqliteOptions;
use crate::sqlite::error::unsupported_strategy;
use crate::sqlite::notify::{Notifier, SUPPORTS_NOTIFICATIONS};
use crate::sqlite::strategy::renewal::{BatchRenewer, Renewals};
use crate::sqlite::strategy::row_claim::RowClaim;

/// Locks in a SQLite file, for the processes of one machine.
///
/// Clones share the same connections.
///
/// - The file must be on a local file system. Network file systems are rejected.
/// - Containers can share it by mounting its directory. SQLite names its log after the path, so a
///   file that has a hard link or is itself a mount point is rejected. Symbolic links are fine.
///   Containers with their own boot ID (LXC, systemd-nspawn) are also rejected.
/// - The application may keep its own tables in the same file.
/// - Deleting a row frees the key, and the holder detects the loss within TTL/3. If you delete the
///   file, also delete its `-wal` and `-shm` files.
/// - Each write briefly locks the whole file. A process that is paused (`SIGSTOP`, a debugger, a
///   frozen container) during a write keeps it locked until it resumes or is killed. Until then, no
///   key can be acquired, renewed or released, and holders lose their locks at their deadlines.
/// - The file uses write-ahead logging, except that [`from_pool`](Self::from_pool) keeps the
///   application's journal mode.
///
/// While another connection has locked the file, a renewal waits for it until the lease ends, and an
/// acquire until its `timeout`. Any other request fails after `op_timeout`.
///
/// A process crash loses no commit. A power failure can lose the last commits, but not a job's record or
/// the order of fencing tokens. An actual power failure is untested. Fencing tokens are at least the Unix
/// time in microseconds, so after a restore or deletion of the file, they keep increasing only if the clock
/// is ahead of the last one.
#[derive(Clone)]
pub struct SqliteLock {
    core: Core,
    client: Arc<Client>,
    notifier: Arc<Notifier>,
    renewals: Renewals,
}

impl SqliteLock {
    /// Creates a client for `sqlite:path`, `sqlite://path` or `sqlite:///absolute/path`. The path
    /// is percent-decoded. The parameters are [`Settings::PARAMETERS`] and those of
    /// [`SqliteOptions`]. The file is opened on first use.
    ///
    /// `names`, `cache`, `connection_limit`, `pool_timeout`, `socket_timeout` and `check_same_thread` have
    /// no effect. `mode=ro`, `mode=memory`, `immutable=true`, `nolock` and any `vfs` but the default would
    /// break locking, and are errors. With `mode=rw`, a missing table is still created.
    ///
    /// # Errors
    /// [`Error::Configuration`] for an invalid path or parameter.
    pub fn from_url(url: &ConnectUrl) -> Result<Self> {
        let config = config::parse_url(url)?;
        let mut db = database(config.path, None, config.options, config.settings)?;
        db.connect = db.connect.create_if_missing(config.create);
        Ok(Self::new(db))
    }

    /// Creates a client for the file at `path`, with default options. The file is opened on first
    /// use.
    ///
    /// # Errors
    /// [`Error::Configuration`] for an invalid path.
    pub fn open(path: impl AsRef<Path>, settings: Settings) -> Result<Self> {
        Self::open_with(path, settings, SqliteOptions::default())
    }

    /// Creates a client for the file at `path`, which is opened on first use.
    ///
    /// # Errors
    /// [`Error::Configuration`] for an invalid path or table name.
    pub fn open_with(
        path: impl AsRef<Path>,
        settings: Settings,
        options: SqliteOptions,
    ) -> Result<Self> {
        database(config::absolute(path.as_ref())?, None, options, settings).map(Self::new)
    }

    /// Creates a client for the file of `pool`, which is opened on first use.
    ///
    /// The client copies the pool's connect options (file, VFS, keys, pragmas, extensions) and
    /// opens its own connections. An exhausted pool could otherwise delay a renewal and lose the
    /// lock, and lockkit needs a short busy timeout. The journal mode and durability are unchanged.
    /// The locking mode must be `NORMAL`, or the first use fails.
    ///
    /// A custom VFS must have file locks, or other processes are not excluded.
    ///
    /// # Errors
    /// [`Error::Configuration`] if the pool's database is in memory or read-only, or if the table
    /// name is invalid.
    pub fn from_pool(
        pool: &SqlitePool,
        settings: Settings,
        options: SqliteOptions,
    ) -> Result<Self> {
        let connect = pool.connect_options();
        refuse_unusable(&connect)?;
        let path = config::absolute(connect.get_filename())?;
        database(path, Some((*connect).clone()), options, settings).map(Self::new)
    }

    fn new(db: Database) -> Self {
        let core = db.core.clone();
        let client = Arc::new(Client::new(db));
        let notifier = Arc::new(Notifier::new(Arc::clone(&client)));
        let renewals = BatchRenewer::batcher(Arc::clone(&client));
        Self { core, client, notifier, renewals }
    }

    /// Boxed here, because proving a future `Send` inside an `async_trait` method compiles slowly.
    fn close_connections(&self) -> Pin<Box<dyn Future<Output = Result<()>> + Send + '_>> {
        let client = Arc::clone(&self.client);
        let timeout = self.core.op_timeout();
        Box::pin(self.core.run(async move {
            let _ = tokio::time::timeout(timeout, client.close()).await;
            Ok(())
        }))
    }
}

/// Rejects a strategy that SQLite does not support.
fn database(
    path: PathBuf,
    connect: Option<SqliteConnectOptions>,
    options: SqliteOptions,
    settings: Settings,
) -> Result<Database> {
    let strategy = options.strategy;
    let reason = match strategy {
        Strategy::Table | Strategy::Version => None,
        Strategy::ForUpdate => Some(
            "SQLite has no row locks, so one holder would lock the whole file; use `table` or \
             `version`",
        ),
        Strategy::Advisory => Some("SQLite has no named locks; use `table` or `version`"),
    };
    if let Some(reason) = reason {
        return Err(unsupported_strategy(strategy, reason));
    }
    Database::new(path, connect, options, Core::new(capabilities(strategy), settings))
}

fn capabilities(strategy: Strategy) -> Capabilities {
    let mut capabilities = Capabilities::new("sqlite", CONSISTENCY, LeaseKind::Expires);
    capabilities.smallest_ttl = Duration::from_millis(100);
    capabilities.fencing = Fencing::Strict;
    capabilities.failover = Failover::Safe;
    capabilities.shared = strategy == Strategy::Table;
    capabilities.permits = strategy == Strategy::Table;
    capabilities.limited_strategy = (strategy != Strategy::Table).then(|| strategy.name());
    capabilities.inspection = true;
    capabilities.forced_release = true;
    capabilities.detach = true;
    capabilities.push = SUPPORTS_NOTIFICATIONS;
    capabilities
}

#[cfg(target_os = "linux")]
const CONSISTENCY: Consistency = Consistency::Cp(
    "never two holders as long as all processes run on one machine and the file is on a local \
     disk; a deleted file or row is noticed by its holder within TTL/3",
);

#[cfg(not(target_os = "linux"))]
const CONSISTENCY: Consistency = Consistency::Cp(
    "never two holders as long as all processes run on one machine, the file is on a local \
     disk, and the machine's clock does not step; a deleted file or row is noticed by its holder \
     within TTL/3",
);

/// Rejects an in-memory or read-only database. sqlx exposes these options only through its URL.
/// Building the URL panics for some paths, so the path is replaced first.
fn refuse_unusable(connect: &SqliteConnectOptions) -> Result<()> {
    let url = connect.clone().filename("x").to_url_lossy();
    let has = |field| url.query().unwrap_or_default().split('&').any(|pair| pair == field);
    if has("mode=memory") {
        return Err(Error::configuration(
            "the pool's database is in memory, so other processes cannot share it; for locks \
             within this process, use lockkit's in-memory backend (URL `memory:`)",
        ));
    }
    if has("mode=ro") || has("immutable=true") {
        return Err(Error::configuration(
            "the pool's database is read-only, but locks need write access",
        ));
    }
    Ok(())
}

impl fmt::Debug for SqliteLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SqliteLock")
            .field("path", &self.client.db.path)
            .field("table", &self.client.db.table.as_str())
            .finish_non_exhaustive()
    }
}

#[async_trait]
impl DistributedLock for SqliteLock {
    fn core(&self) -> &Core {
        &self.core
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        let renewals = Arc::clone(&self.renewals);
        let notifier = Arc::clone(&self.notifier);
        RowClaim::new(Arc::clone(&self.client), renewals, notifier, claim).into_contender()
    }

    fn admin(&self) -> Option<Arc<dyn Admin>> {
        Some(Arc::clone(&self.client).into_admin(&self.core))
    }

    async fn disconnect(&self) {
        let _ = self.close_connections().await;
    }
}

#[cfg(test)]
mod tests {
    use lockkit_core::LockExt;
    use sqlx::Executor;

    use super::*;

    const SLOW_STATEMENT: &str = "WITH RECURSIVE n(i) AS \
        (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 300000) SELECT count(*) FROM n";

    /// SQLite deletes its log when the last connection closes.
    #[tokio::test]
    async fn close_waits_for_a_discarded_connection() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("locks.db-wal");
        let url = format!("sqlite:{}/locks.db?op_timeout=20s&ttl=120s", dir.path().display());
        let lock = SqliteLock::from_url(&ConnectUrl::parse(&url).unwrap()).unwrap();
        lock.ping().await.unwrap();
        assert!(log.exists());

        let mut discarded = lock.client.db.connect().await.unwrap().unwrap();
        // The statement keeps running after the timeout.
        let statement = discarded.get().unwrap().execute(SLOW_STATEMENT);
        let _ = tokio::time::timeout(Duration::ZERO, statement).await;
        drop(discarded);

        assert!(lock.close(Duration::from_secs(20)).await);
        assert!(!log.exists());
    }
}
