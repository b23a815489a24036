//! The SQLite baseline: an upsert, with an auto-increment ID as the fencing token, and a
//! conditional delete. It uses lockkit's file and pragmas, so durability is the same.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use conformance_tests::async_trait;
use conformance_tests::measure::{Baseline, BaselineClient};
use lockkit_core::{DistributedLock, LockExt, Settings, Token};
use lockkit_sql::SqliteLock;
use sqlx::sqlite::{SqliteConnectOptions, SqliteConnection, SqliteSynchronous};
use sqlx::{ConnectOptions, Executor};
use tokio::sync::Mutex;

const TABLE: &str = "CREATE TABLE baseline (
  fence INTEGER PRIMARY KEY AUTOINCREMENT,
  key BLOB NOT NULL UNIQUE,
  token BLOB NOT NULL,
  expires INTEGER NOT NULL
)";

const UPSERT: &str = "INSERT INTO baseline (key, token, expires) VALUES (?1, ?2, ?4)
  ON CONFLICT (key) DO UPDATE SET token = ?2, expires = ?4 WHERE expires <= ?3
  RETURNING fence";

const DELETE: &str = "DELETE FROM baseline WHERE key = ?1 AND token = ?2";

const TTL_NANOS: i64 = 30_000_000_000;

/// A database file in a temporary directory.
pub(crate) struct Fixture(tempfile::TempDir);

impl Fixture {
    pub(crate) fn new(dir: Option<&str>) -> Self {
        let dir = dir.map_or_else(std::env::temp_dir, PathBuf::from);
        let dir = tempfile::Builder::new().prefix("lockkit-baseline-").tempdir_in(dir);
        Self(dir.expect("failed to create a temporary directory"))
    }

    pub(crate) fn url(&self) -> String {
        format!("sqlite:{}", self.file().display())
    }

    pub(crate) fn file(&self) -> PathBuf {
        self.0.path().join("locks.db")
    }
}

struct SqliteBaseline(Arc<Mutex<SqliteConnection>>);

/// All tasks share one connection, as in lockkit, because SQLite allows only one writer at a time.
struct SqliteClient {
    connection: Arc<Mutex<SqliteConnection>>,
    token: Token,
}

pub(crate) async fn baseline_and_lock(
    fixture: &Fixture,
) -> (Arc<dyn Baseline>, Arc<dyn DistributedLock>) {
    let lock = SqliteLock::open(fixture.file(), Settings::default()).expect("invalid path");
    // Let lockkit create the file, which sets the page size and journal mode.
    let guard = lock.acquire("measure:first").await.expect("acquire failed");
    guard.release().await.expect("release failed");
    let connection = connect(&fixture.file()).await;
    (Arc::new(SqliteBaseline(Arc::new(Mutex::new(connection)))), Arc::new(lock))
}

async fn connect(file: &Path) -> SqliteConnection {
    let options = SqliteConnectOptions::new()
        .filename(file)
        .synchronous(SqliteSynchronous::Normal)
        .pragma("wal_autocheckpoint", "4000")
        .disable_statement_logging();
    let mut connection = options.connect().await.expect("failed to connect");
    connection.execute(TABLE).await.expect("failed to create the table");
    connection
}

#[async_trait]
impl Baseline for SqliteBaseline {
    async fn open(&self) -> Box<dyn BaselineClient> {
        Box::new(SqliteClient { connection: Arc::clone(&self.0), token: Token::new() })
    }
}

#[async_trait]
impl BaselineClient for SqliteClient {
    async fn acquire(&mut self, key: &str) -> bool {
        self.token = Token::new();
        let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is before 1970");
        let now = i64::try_from(now.as_nanos()).expect("the clock is after 2262");
        let upsert = sqlx::query(UPSERT)
            .bind(key.as_bytes())
            .bind(self.token.as_bytes().as_slice())
            .bind(now)
            .bind(now + TTL_NANOS);
        // Fetch all rows, because the first row is returned before the commit.
        let rows = upsert.fetch_all(&mut *self.connection.lock().await).await;
        !rows.expect("upsert failed").is_empty()
    }

    async fn release(&mut self, key: &str) {
        let delete =
            sqlx::query(DELETE).bind(key.as_bytes()).bind(self.token.as_bytes().as_slice());
        let done = delete.execute(&mut *self.connection.lock().await).await.expect("delete failed");
        assert_eq!(done.rows_affected(), 1, "the baseline lost a claim");
    }
}
