//! SQLite paths, files and pools. An unusable database gives a specific error, never "busy".

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::common::*;
use conformance_tests::is_on_time;
use lockkit_core::url::ConnectUrl;
use lockkit_core::{Deadline, DistributedLock, Error, LockExt, Mode, Renewal, Request, Settings};
use lockkit_sql::{SqliteLock, SqliteOptions, Strategy, sqlite_schema};
use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqliteLockingMode, SqlitePoolOptions};
use sqlx::{AssertSqlSafe, ConnectOptions, Executor};

fn from_url(url: &str) -> SqliteLock {
    SqliteLock::from_url(&ConnectUrl::parse(url).unwrap()).unwrap()
}

/// Checks that `acquire` fails without waiting and that `ping` gives the same error, then returns
/// it.
async fn immediate_error(lock: &SqliteLock) -> Error {
    let start = Instant::now();
    // An acquire that retried would take the whole timeout.
    let error = lock.acquire(Request::new("k").timeout(Duration::from_secs(20))).await.unwrap_err();
    assert!(is_on_time(start.elapsed(), Duration::from_secs(4)), "{:?}", start.elapsed());
    let ping = lock.ping().await.unwrap_err();
    assert_eq!(ping.to_string(), error.to_string());
    error
}

fn assert_configuration_error(error: &Error, hint: &str) {
    assert!(matches!(error, Error::Configuration(_)), "{error:?}");
    assert!(error.to_string().contains(hint), "{error}");
}

#[tokio::test]
async fn urls_name_the_right_file() {
    let file = TempDb::new();
    let dir = file.dir.path().display().to_string();
    for (rest, name) in [("a.db", "a.db"), ("b c.db", "b c.db"), ("d%20%C3%A9%3F.db", "d é?.db")] {
        for slashes in ["", "//"] {
            let lock = from_url(&format!("sqlite:{slashes}{dir}/{rest}"));
            assert!(!file.dir.path().join(name).exists(), "the file was created before first use");
            lock.acquire("k").await.unwrap().release().await.unwrap();
            assert!(file.dir.path().join(name).exists());
            lock.close(OP_TIMEOUT).await;
            std::fs::remove_file(file.dir.path().join(name)).unwrap();
        }
    }
    let left: Vec<_> = std::fs::read_dir(file.dir.path()).unwrap().collect();
    assert!(left.is_empty(), "{left:?}");
}

#[tokio::test]
async fn a_text_file_is_rejected_and_unchanged() {
    let file = TempDb::new();
    let text = "not a database, and longer than the header of one ".repeat(50);
    std::fs::write(&file.path, &text).unwrap();
    assert_configuration_error(&immediate_error(&file.lock()).await, "is not a SQLite database");
    assert_eq!(std::fs::read_to_string(&file.path).unwrap(), text);
}

#[tokio::test]
async fn a_corrupt_database_is_reported() {
    let file = TempDb::new();
    let lock = file.lock();
    lock.ping().await.unwrap();
    lock.close(OP_TIMEOUT).await;
    let mut bytes = std::fs::read(&file.path).unwrap();
    bytes[1024..].fill(0x5a);
    std::fs::write(&file.path, bytes).unwrap();
    assert_configuration_error(&immediate_error(&file.lock()).await, "is damaged");
}

#[tokio::test]
async fn a_table_with_a_different_schema_is_rejected() {
    let file = TempDb::new();
    create_database(&file, "CREATE TABLE lockkit_claims (id INTEGER, owner TEXT)").await;
    assert_configuration_error(&immediate_error(&file.lock()).await, "`table=`");
    let ours = from_url(&format!("sqlite:{}?table=our_locks", file.path.display()));
    ours.acquire("k").await.unwrap().release().await.unwrap();

    // The table has the expected columns, but its trigger differs.
    let file = TempDb::new();
    create_database(&file, &sqlite_schema(Strategy::Table, None).unwrap()).await;
    let sql = "DROP TRIGGER lockkit_claims_reclaim; \
         CREATE TRIGGER lockkit_claims_reclaim AFTER INSERT ON lockkit_claims BEGIN SELECT 1; END";
    file.raw().await.execute(sql).await.unwrap();
    assert_configuration_error(&immediate_error(&file.lock()).await, "`lockkit_claims_reclaim`");
}

async fn create_database(file: &TempDb, sql: &str) {
    let options = SqliteConnectOptions::new().filename(&file.path).create_if_missing(true);
    let mut raw = options.connect().await.unwrap();
    raw.execute(AssertSqlSafe(sql.to_owned())).await.unwrap();
}

#[tokio::test]
async fn the_file_can_be_shared_with_application_tables() {
    let file = TempDb::new();
    create_database(
        &file,
        "PRAGMA user_version = 7; PRAGMA application_id = 9; CREATE TABLE stock (n)",
    )
    .await;
    file.lock().acquire("k").await.unwrap().release().await.unwrap();
    let mut raw = file.raw().await;
    for (pragma, value) in [("PRAGMA user_version", 7_i64), ("PRAGMA application_id", 9)] {
        assert_eq!(sqlx::query_scalar::<_, i64>(pragma).fetch_one(&mut raw).await.unwrap(), value);
    }
}

#[tokio::test]
async fn invalid_paths_are_rejected() {
    let file = TempDb::new();
    let lock = SqliteLock::open(file.dir.path().join("no/such/x.db"), Settings::default()).unwrap();
    assert_configuration_error(&immediate_error(&lock).await, "does not exist");
    assert!(!file.dir.path().join("no").exists());
    let lock = SqliteLock::open(file.dir.path(), Settings::default()).unwrap();
    assert_configuration_error(&immediate_error(&lock).await, "is a directory");
    std::fs::write(file.dir.path().join("plain"), "x").unwrap();
    let lock = SqliteLock::open(file.dir.path().join("plain/x.db"), Settings::default()).unwrap();
    assert_configuration_error(&immediate_error(&lock).await, "is not a directory");
}

/// A bind mount that is unmounted on drop.
#[cfg(target_os = "linux")]
struct BindMount<'a>(&'a Path);

#[cfg(target_os = "linux")]
impl<'a> BindMount<'a> {
    fn bind(from: &Path, to: &'a Path) -> Self {
        let done = Command::new("mount").arg("--bind").args([from, to]).status();
        assert!(done.unwrap().success(), "this test needs permission to mount");
        Self(to)
    }
}

#[cfg(target_os = "linux")]
impl Drop for BindMount<'_> {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.0).status();
    }
}

/// Each hard link would get its own write-ahead log, which allows two holders of one key.
#[cfg(unix)]
#[tokio::test]
async fn a_hard_linked_file_is_rejected() {
    let file = TempDb::new();
    let lock = file.lock();
    lock.ping().await.unwrap();
    let other = file.dir.path().join("other.db");
    std::fs::hard_link(&file.path, &other).unwrap();
    for path in [&file.path, &other] {
        let lock = SqliteLock::open(path, Settings::default()).unwrap();
        assert_configuration_error(&immediate_error(&lock).await, "more than one hard link");
        let pool =
            SqlitePoolOptions::new().connect_lazy_with(SqliteConnectOptions::new().filename(path));
        let options = SqliteOptions::default();
        let lock = SqliteLock::from_pool(&pool, Settings::default(), options).unwrap();
        assert_configuration_error(&immediate_error(&lock).await, "more than one hard link");
    }
    std::fs::remove_file(&other).unwrap();
    file.lock().acquire("k").await.unwrap().release().await.unwrap();
}

#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "full tier: disk"]
async fn a_mount_of_the_file_alone_is_refused() {
    let file = TempDb::new();
    let container = tempfile::tempdir().unwrap();
    file.lock().ping().await.unwrap();

    let path = container.path().join("a b.db");
    std::fs::write(&path, "").unwrap();
    let mounted = BindMount::bind(&file.path, &path);
    let link = container.path().join("link.db");
    std::os::unix::fs::symlink(&path, &link).unwrap();
    for path in [&path, &link] {
        let lock = SqliteLock::open(path, Settings::default()).unwrap();
        assert_configuration_error(&immediate_error(&lock).await, "mount the directory");
    }
    drop(mounted);

    // Mounting the whole directory works: both paths share the same locks.
    let dir = container.path().join("dir");
    std::fs::create_dir(&dir).unwrap();
    let _mounted = BindMount::bind(file.dir.path(), &dir);
    let inside = SqliteLock::open(dir.join("locks.db"), Settings::default()).unwrap();
    let guard = file.lock().acquire("k").await.unwrap();
    assert!(inside.try_acquire("k").await.unwrap().is_none());
    guard.release().await.unwrap();
    inside.acquire("k").await.unwrap().release().await.unwrap();
    assert!(inside.close(OP_TIMEOUT).await);
}

/// New clients open the link's new target, so the holder must lose its lock and its client must
/// switch to that file too.
#[cfg(unix)]
#[tokio::test]
async fn a_retargeted_symlink_is_detected() {
    let file = TempDb::new();
    let link = file.dir.path().join("link.db");
    let point_link_at = |to: &Path| {
        let _ = std::fs::remove_file(&link);
        std::os::unix::fs::symlink(to, &link).unwrap();
    };
    point_link_at(&file.path);
    let lock = SqliteLock::open(&link, Settings::default()).unwrap();
    let mut holder = contend(&lock, "k", Mode::Exclusive, 30_000);
    try_once(&mut holder).await.unwrap();
    assert!(matches!(
        holder.renew(Deadline::after(OP_TIMEOUT)).await.unwrap(),
        Renewal::Extended(_)
    ));

    let new = file.dir.path().join("new.db");
    point_link_at(&new);
    assert!(!matches!(
        holder.renew(Deadline::after(OP_TIMEOUT)).await.unwrap(),
        Renewal::Extended(_)
    ));
    try_once(&mut contend(&lock, "k", Mode::Exclusive, 30_000)).await.unwrap();
    let direct = SqliteLock::open(&new, Settings::default()).unwrap();
    assert!(try_once(&mut contend(&direct, "k", Mode::Exclusive, 30_000)).await.is_none());
}

#[tokio::test]
async fn without_migrate_nothing_is_created() {
    let file = TempDb::new();
    let lock = || from_url(&format!("sqlite:{}?migrate=false", file.path.display()));
    assert_configuration_error(
        &immediate_error(&lock()).await,
        "does not exist, and `migrate=false`",
    );
    assert!(!file.path.exists());
    create_database(&file, "CREATE TABLE stock (n)").await;
    assert_configuration_error(&immediate_error(&lock()).await, "`lockkit schema sqlite`");
    let tables: i64 = sqlx::query_scalar("SELECT count(*) FROM sqlite_schema")
        .fetch_one(&mut file.raw().await)
        .await
        .unwrap();
    assert_eq!(tables, 1);
    // Simulate a migration tool that reformats the schema.
    let sql =
        sqlite_schema(Strategy::Table, None).unwrap().replace('"', "").replace("\n  ", "\n\t");
    file.raw().await.execute(AssertSqlSafe(sql)).await.unwrap();
    lock().acquire("k").await.unwrap().release().await.unwrap();
}

/// Runs [`unprivileged`] in a child process as a non-root user, since root bypasses permissions.
fn run_unprivileged(path: &Path) {
    let test = std::env::current_exe().unwrap();
    let mut command = if rustix::process::getuid().is_root() {
        let mut command = Command::new("setpriv");
        command.args(["--reuid", "65534", "--regid", "65534", "--clear-groups"]).arg(test);
        command
    } else {
        Command::new(test)
    };
    let output = command
        .args(["files::unprivileged", "--exact", "--ignored", "--nocapture"])
        .env("LOCKKIT_TEST_PATH", path)
        .output()
        .expect("`setpriv` is needed to test permissions as root");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(String::from_utf8_lossy(&output.stdout).contains(" 1 passed"), "{output:?}");
}

#[tokio::test]
#[ignore = "not applicable: entry point of a child process"]
async fn unprivileged() {
    let Some(path) = std::env::var_os("LOCKKIT_TEST_PATH") else { return };
    let lock = SqliteLock::open(path, Settings::default()).unwrap();
    let error = immediate_error(&lock).await;
    assert!(matches!(error, Error::Permission(_)), "{error:?}");
}

#[tokio::test]
async fn missing_permissions_cause_a_permission_error() {
    use std::os::unix::fs::PermissionsExt;

    let mode = |path: &Path, mode| {
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
    };
    // A read-only file, first without the lock table and then with it.
    let file = TempDb::new();
    create_database(&file, "CREATE TABLE stock (n)").await;
    mode(file.dir.path(), 0o777);
    mode(&file.path, 0o444);
    run_unprivileged(&file.path);
    mode(&file.path, 0o644);
    let lock = file.lock();
    lock.ping().await.unwrap();
    lock.close(OP_TIMEOUT).await;
    mode(&file.path, 0o444);
    run_unprivileged(&file.path);
    // A read-only directory, then an inaccessible one.
    let empty = TempDb::new();
    mode(empty.dir.path(), 0o555);
    run_unprivileged(&empty.path);
    mode(empty.dir.path(), 0o000);
    run_unprivileged(&empty.path);
    mode(empty.dir.path(), 0o700);
}

#[tokio::test]
async fn a_full_disk_is_a_transient_error() {
    let file = TempDb::new();
    let pool = |pages: &'static str| {
        let options = SqliteConnectOptions::new()
            .filename(&file.path)
            .create_if_missing(true)
            .page_size(512)
            .pragma("max_page_count", pages);
        SqliteLock::from_pool(
            &SqlitePoolOptions::new().connect_lazy_with(options),
            Settings::default(),
            SqliteOptions::default(),
        )
        .unwrap()
    };
    let lock = pool("30");
    let mut held = Vec::new();
    let error = loop {
        let mut contender =
            contend(&lock, &format!("{:0>400}", held.len()), Mode::Exclusive, 30_000);
        match contender.attempt(lockkit_core::Stage::Try, Deadline::after(OP_TIMEOUT)).await {
            Ok(_) => held.push(contender),
            Err(error) => break error,
        }
    };
    assert!(matches!(error, Error::Unavailable(_)), "{error:?}");
    assert!(error.to_string().contains("disk is full"), "{error}");
    assert!(std::error::Error::source(&error).is_some());
    assert!(held.len() > 3);
    assert!(matches!(
        held[0].renew(Deadline::after(OP_TIMEOUT)).await.unwrap(),
        Renewal::Extended(_)
    ));
    for contender in &mut held {
        contender.release(Deadline::after(OP_TIMEOUT)).await.unwrap();
    }
    let mut again = contend(&lock, &format!("{:0>400}", 0), Mode::Exclusive, 30_000);
    assert!(try_once(&mut again).await.is_some());
}

#[tokio::test]
async fn pool_options_are_validated_and_preserved() {
    let pool_error = |options: SqliteConnectOptions| {
        let pool = SqlitePoolOptions::new().connect_lazy_with(options);
        SqliteLock::from_pool(&pool, Settings::default(), SqliteOptions::default()).unwrap_err()
    };
    assert_configuration_error(&pool_error("sqlite::memory:".parse().unwrap()), "`memory:`");
    assert_configuration_error(&pool_error(SqliteConnectOptions::new()), "`memory:`");
    let file = TempDb::new();
    let read = SqliteConnectOptions::new().filename(&file.path);
    assert_configuration_error(&pool_error(read.clone().read_only(true)), "is read-only");
    assert_configuration_error(&pool_error(read.immutable(true)), "is read-only");

    for journal in [SqliteJournalMode::Wal, SqliteJournalMode::Delete] {
        let file = TempDb::new();
        let options = SqliteConnectOptions::new()
            .filename(&file.path)
            .create_if_missing(true)
            .journal_mode(journal)
            .locking_mode(SqliteLockingMode::Exclusive);
        let pool = SqlitePoolOptions::new().connect_lazy_with(options);
        let lock =
            SqliteLock::from_pool(&pool, Settings::default(), SqliteOptions::default()).unwrap();
        assert_configuration_error(&immediate_error(&lock).await, "locking_mode");
    }

    // Locking works with a rollback journal and keeps that journal mode. It also works with an
    // exhausted pool, because the client opens its own connections.
    let file = TempDb::new();
    let options = SqliteConnectOptions::new().filename(&file.path).create_if_missing(true);
    let pool = SqlitePoolOptions::new().max_connections(1).connect_with(options).await.unwrap();
    let taken = pool.acquire().await.unwrap();
    let lock = SqliteLock::from_pool(&pool, Settings::default(), SqliteOptions::default()).unwrap();
    let mut holder = contend(&lock, "k", Mode::Exclusive, 30_000);
    try_once(&mut holder).await.unwrap();
    let journal: String =
        sqlx::query_scalar("PRAGMA journal_mode").fetch_one(&mut file.raw().await).await.unwrap();
    assert_eq!(journal, "delete");
    let other =
        SqliteLock::from_pool(&pool, Settings::default(), SqliteOptions::default()).unwrap();
    assert!(try_once(&mut contend(&other, "k", Mode::Exclusive, 30_000)).await.is_none());
    assert!(matches!(
        holder.renew(Deadline::after(OP_TIMEOUT)).await.unwrap(),
        Renewal::Extended(_)
    ));
    drop(taken);
}

/// The encryption key is an ordinary pragma in the connect options, so it could leak through
/// `Debug`.
#[tokio::test]
async fn the_encryption_key_is_never_printed() {
    let file = TempDb::new();
    let options = SqliteConnectOptions::new()
        .filename(&file.path)
        .create_if_missing(true)
        .pragma("key", "'hunter2'");
    let pool = SqlitePoolOptions::new().connect_lazy_with(options);
    let lock = SqliteLock::from_pool(&pool, Settings::default(), SqliteOptions::default()).unwrap();
    let mut contender = contend(&lock, "k", Mode::Exclusive, 30_000);
    try_once(&mut contender).await.unwrap();
    let guard = lock.acquire("g").await.unwrap();
    file.delete();
    std::fs::write(&file.path, "no database any more ".repeat(500)).unwrap();
    let error = immediate_error(&lock).await;
    let printed = format!("{lock:?} {contender:?} {guard:?} {error} {error:#?}");
    assert!(printed.contains("locks.db"), "{printed}");
    assert!(!printed.contains("hunter2"), "{printed}");
}
