//! Opens a connection: checks the file, sets the journal mode, creates the table and records the
//! machine's boot ID.

use std::path::Path;
use std::time::{Duration, Instant};

use lockkit_core::support::{jitter, redact_path};
use lockkit_core::{Error, Result};
use sqlx::{AssertSqlSafe, Executor, Row, SqliteConnection};

use super::connection::Connection;
use super::database::Database;
use super::file::{FileId, check_access, check_file_system, check_single_path};
use crate::common::strategy::Strategy;
use crate::sqlite::config::SqliteOptions;
use crate::sqlite::error::{FailureKind, classify, explain};
use crate::sqlite::format::fencing;
use crate::sqlite::format::schema::schema_objects;

/// The mean delay before retrying when the file is locked or has moved.
const RETRY_DELAY: Duration = Duration::from_millis(11);

/// An open connection and the identity of its file.
#[derive(Debug)]
pub(crate) struct OpenFile {
    pub(crate) conn: Connection,
    pub(crate) file: FileId,
    /// The claims table's fencing counter, as last read.
    pub(crate) counter: i64,
    /// The `synchronous` level to restore. Set only while the level may be temporarily raised.
    pub(crate) configured_sync: Option<i64>,
}

/// Opens a connection that is ready for lock statements. Waits for a locked file until `busy_until`.
pub(crate) async fn open(
    db: &Database,
    deadline: Instant,
    busy_until: Instant,
) -> Result<OpenFile> {
    let opened = tokio::time::timeout_at(deadline.into(), open_with_retries(db, busy_until)).await;
    opened.map_err(|_| {
        Error::unavailable(format!("timed out opening the database `{}`", redact_path(&db.path)))
    })?
}

async fn open_with_retries(db: &Database, busy_until: Instant) -> Result<OpenFile> {
    let SqliteOptions { any_filesystem, migrate, .. } = db.options;
    let check = move |path: &Path| {
        if !any_filesystem {
            check_file_system(path)?;
        }
        check_single_path(path)?;
        check_access(path)
    };
    db.blocking.run(check).await??;
    loop {
        let error = match try_open(db).await {
            Ok(Some(open)) => return Ok(open),
            // The file was just created or replaced. Reopen it to be sure which file is open.
            Ok(None) => continue,
            Err(OpenError::Sql(error)) => error,
            Err(OpenError::Fatal(error)) => return Err(error),
        };
        let delay = jitter(RETRY_DELAY);
        let retryable = matches!(classify(&error), FailureKind::Busy | FailureKind::Moved);
        if !retryable || Instant::now() + delay >= busy_until {
            return Err(db.blocking.run(move |path| explain_missing(path, migrate, error)).await?);
        }
        tokio::time::sleep(delay).await;
    }
}

enum OpenError {
    Sql(sqlx::Error),
    Fatal(Error),
}

impl From<sqlx::Error> for OpenError {
    fn from(error: sqlx::Error) -> Self {
        Self::Sql(error)
    }
}

async fn try_open(db: &Database) -> Result<Option<OpenFile>, OpenError> {
    let before = db.file().await.map_err(OpenError::Fatal)?;
    let mut conn = db.connect().await.map_err(OpenError::Fatal)??;
    let may_write = !db.core.is_read_only();
    if db.wal && may_write {
        switch_to_wal(conn.get()?).await?;
    } else {
        refuse_exclusive(db, conn.get()?).await?;
    }
    ensure_schema(db, conn.get()?).await?;
    if db.options.strategy == Strategy::Table && may_write {
        ensure_boot_recorded(db, conn.get()?).await?;
    }
    let after = db.file().await.map_err(OpenError::Fatal)?;
    if before != after {
        return Ok(None);
    }
    Ok(after.map(|file| OpenFile { conn, file, counter: 0, configured_sync: None }))
}

async fn switch_to_wal(conn: &mut SqliteConnection) -> Result<(), sqlx::Error> {
    let mode: String = sqlx::query_scalar("PRAGMA journal_mode").fetch_one(&mut *conn).await?;
    if mode != "wal" {
        conn.execute("PRAGMA journal_mode = WAL").await?;
    }
    Ok(())
}

/// Rejects exclusive locking mode, which the application's options do not reveal before connecting.
async fn refuse_exclusive(db: &Database, conn: &mut SqliteConnection) -> Result<(), OpenError> {
    let mode: String = sqlx::query_scalar("PRAGMA locking_mode").fetch_one(&mut *conn).await?;
    if mode != "exclusive" {
        return Ok(());
    }
    Err(OpenError::Fatal(Error::configuration(format!(
        "the pool opens `{}` with `locking_mode = EXCLUSIVE`, so one connection would block all \
         renewals and releases; use `NORMAL`",
        redact_path(&db.path)
    ))))
}

/// Creates the missing schema objects, and rejects foreign objects with the same names.
async fn ensure_schema(db: &Database, conn: &mut SqliteConnection) -> Result<(), OpenError> {
    if schema_exists(db, conn).await? {
        return Ok(());
    }
    if !db.options.migrate {
        return Err(OpenError::Fatal(Error::configuration(format!(
            "the database `{}` lacks the table `{}` or a part of its schema, and `migrate=false` forbids \
             creating it; create it with the SQL that `lockkit schema sqlite` prints",
            redact_path(&db.path),
            db.table.as_str()
        ))));
    }
    if db.core.is_read_only() {
        return Ok(());
    }
    let mut sql = String::from("BEGIN IMMEDIATE;");
    for (_, part) in schema_objects(db.options.strategy, &db.table) {
        // The definitions begin with `CREATE TABLE`, `CREATE INDEX`, `CREATE TRIGGER`.
        let (verb, rest) = part.split_at(part.find('"').unwrap_or(0));
        sql.push_str(&format!("{verb}IF NOT EXISTS {rest};"));
    }
    sql.push_str("COMMIT");
    // On an error or cancellation, the caller drops the connection, which rolls back.
    conn.execute(AssertSqlSafe(sql)).await?;
    Ok(())
}

/// Whether all schema objects exist. An object with a different definition is an error.
async fn schema_exists(db: &Database, conn: &mut SqliteConnection) -> Result<bool, OpenError> {
    let objects = schema_objects(db.options.strategy, &db.table);
    let mut query = sqlx::query("SELECT name, sql FROM sqlite_schema WHERE name IN (?1, ?2, ?3)");
    for (name, _) in &objects {
        query = query.bind(name);
    }
    let rows = query.fetch_all(conn).await?;
    for row in &rows {
        let name: String = row.try_get(0)?;
        let sql: Option<String> = row.try_get(1)?;
        let expected =
            objects.iter().find(|(known, _)| *known == name).map(|(_, sql)| normalize(sql));
        if expected != sql.map(|sql| normalize(&sql)) {
            return Err(OpenError::Fatal(Error::configuration(format!(
                "`{}` contains a schema object `{name}` that is not lockkit's, or is from another \
                 version; choose another name with `table=`, or compare it with the output of \
                 `lockkit schema sqlite`",
                redact_path(&db.path)
            ))));
        }
    }
    Ok(rows.len() == objects.len())
}

/// Removes comments, whitespace, quotes and case, which migration tools may change.
fn normalize(sql: &str) -> String {
    let code = sql.lines().map(|line| line.split("--").next().unwrap_or_default());
    let text = code.flat_map(str::chars).filter(|c| !c.is_whitespace() && *c != '"');
    text.collect::<String>().to_ascii_lowercase()
}

/// Ensures that the fencing tokens of this boot exceed those of all earlier boots.
///
/// A power failure loses the last commits and their tokens. The first use after a boot therefore
/// advances the counter by 2^26, or to the wall clock in microseconds if that is higher, which
/// covers a recreated file. 2^26 lost claims would be 300 GB of unflushed log, while the kernel
/// flushes within about 30 s. This commit waits for `fsync`, and in WAL mode no other process sees
/// it earlier.
async fn ensure_boot_recorded(db: &Database, conn: &mut SqliteConnection) -> Result<(), OpenError> {
    let known = sqlx::query(db.statements.find_boot.sql())
        .bind(&db.boot.id[..])
        .fetch_all(&mut *conn)
        .await?;
    if !known.is_empty() {
        return Ok(());
    }
    let configured: i64 = sqlx::query_scalar("PRAGMA synchronous").fetch_one(&mut *conn).await?;
    conn.execute("PRAGMA synchronous = FULL").await?;
    sqlx::query(db.statements.record_boot.sql())
        .bind(&db.boot.id[..])
        .bind(db.boot.now().timestamp)
        .bind(fencing::clock_floor())
        .execute(&mut *conn)
        .await?;
    conn.execute(AssertSqlSafe(format!("PRAGMA synchronous = {configured}"))).await?;
    Ok(())
}

/// Like [`explain`], but reports a missing file as a consequence of `migrate=false`.
fn explain_missing(path: &Path, migrate: bool, error: sqlx::Error) -> Error {
    let missing = !migrate && !path.exists() && path.parent().is_some_and(Path::is_dir);
    if !missing {
        return explain(path, error);
    }
    Error::configuration(format!(
        "`{}` does not exist, and `migrate=false` forbids creating it",
        redact_path(path)
    ))
    .with_source(error)
}

#[cfg(test)]
mod tests {
    use super::normalize;

    #[test]
    fn formatting_is_ignored_when_comparing_definitions() {
        let expected = "CREATE TABLE \"t\" (\n  id INTEGER, -- the fence\n  key BLOB\n)";
        assert_eq!(normalize(expected), normalize("create table t(id integer,key blob)"));
        assert_ne!(normalize(expected), normalize("create table t(id integer,key text)"));
    }
}
