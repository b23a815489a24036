//! Test fixtures: a temporary SQLite database here, database servers in `server`.
#![allow(unreachable_pub)]

#[cfg(feature = "server")]
pub mod server;

use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lockkit_core::{
    Attempt, Claim, Contender, Deadline, DistributedLock, Key, Lease, Mode, Settings, Stage,
};
use lockkit_sql::SqliteLock;
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{ConnectOptions, SqliteConnection};

pub const OP_TIMEOUT: Duration = Duration::from_secs(5);

/// The golden file of the `table` strategy's statements, one per line.
pub const STATEMENTS: &str = include_str!("../../../src/sqlite/format/golden/statements.sql");

pub fn statement(index: usize) -> &'static str {
    STATEMENTS.lines().nth(index).unwrap()
}

// Indexes for `statement`.
pub const ACQUIRE: usize = 0;
pub const RENEW: usize = 3;

/// The path of a SQLite database in a temporary directory.
pub struct TempDb {
    pub dir: tempfile::TempDir,
    pub path: PathBuf,
}

impl TempDb {
    pub fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("locks.db");
        Self { dir, path }
    }

    pub fn lock(&self) -> SqliteLock {
        SqliteLock::open(&self.path, Settings::default()).unwrap()
    }

    /// Opens a plain sqlx connection to the database.
    pub async fn raw(&self) -> SqliteConnection {
        raw(&self.path).await
    }

    pub fn delete(&self) {
        for suffix in ["", "-wal", "-shm"] {
            let mut path = self.path.clone().into_os_string();
            path.push(suffix);
            let _ = std::fs::remove_file(path);
        }
    }

    /// Returns the mode and token of every row except the boot marker.
    pub async fn rows(&self) -> Vec<(i64, Vec<u8>)> {
        sqlx::query_as("SELECT mode, token FROM lockkit_claims WHERE mode <> -3 ORDER BY id")
            .fetch_all(&mut self.raw().await)
            .await
            .unwrap()
    }
}

pub async fn raw(path: &Path) -> SqliteConnection {
    SqliteConnectOptions::new().filename(path).connect().await.unwrap()
}

pub fn permit(limit: u32) -> Mode {
    Mode::Permit { limit: NonZeroU32::new(limit).unwrap() }
}

pub fn claim(key: &str, mode: Mode, ttl: Duration) -> Claim {
    Claim::new(Key::new(key).unwrap(), mode, ttl)
}

pub fn contend(lock: &SqliteLock, key: &str, mode: Mode, ttl_ms: u64) -> Box<dyn Contender> {
    lock.contend(claim(key, mode, Duration::from_millis(ttl_ms)))
}

/// Makes one attempt. Returns the fencing token and the lease, or `None` if the key is busy.
pub async fn try_once(contender: &mut Box<dyn Contender>) -> Option<(u64, Lease)> {
    match contender.attempt(Stage::Try, Deadline::after(OP_TIMEOUT)).await.unwrap() {
        Attempt::Granted { fence, lease } => Some((fence.unwrap(), lease)),
        Attempt::Busy { .. } => None,
    }
}
