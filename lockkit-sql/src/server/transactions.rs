//! Locks and fencing-token checks inside the application's own transactions.
//!
//! If the protected data is in the database, the transaction that changes it can give guarantees
//! that a separate lock cannot:
//!
//! - [`lock_in_transaction`] acquires a lock that lasts exactly as long as the transaction. A lock
//!   released before the commit would let the next holder read stale data.
//! - [`check_fence`] rejects the write of a holder that lost its lock, for example after a pause or
//!   a partition longer than its TTL. It accepts the fencing tokens of any backend.
//!
//! Both need the table that [`POSTGRES_TABLE`] or [`MYSQL_TABLE`] creates. Call them before the
//! transaction first reads the protected data, because earlier reads may be stale.
//!
//! Other clients can run the check as plain SQL. In PostgreSQL, roll back if no row is returned:
//!
//! ```sql
//! INSERT INTO lockkit_fences AS f VALUES (convert_to('order:lock:1001', 'UTF8'), 42)
//! ON CONFLICT (name) DO UPDATE SET fence = EXCLUDED.fence WHERE f.fence <= EXCLUDED.fence
//! RETURNING fence;
//! ```
//!
//! In MySQL and MariaDB, roll back if the result is greater than your fencing token:
//!
//! ```sql
//! INSERT INTO lockkit_fences VALUES ('order:lock:1001', LAST_INSERT_ID(42))
//! ON DUPLICATE KEY UPDATE fence = LAST_INSERT_ID(GREATEST(fence, VALUES(fence)));
//! SELECT LAST_INSERT_ID();
//! ```

use async_trait::async_trait;
use lockkit_core::{Error, Key, Result};

use crate::server::error::{Code, classify};

/// The statement that creates the table in PostgreSQL. Its definition is frozen.
pub const POSTGRES_TABLE: &str = "CREATE TABLE IF NOT EXISTS lockkit_fences \
                                  (name bytea PRIMARY KEY, fence bigint NOT NULL)";

/// The statement that creates the table in MySQL and MariaDB. Its definition is frozen.
pub const MYSQL_TABLE: &str = "CREATE TABLE IF NOT EXISTS lockkit_fences \
                               (name VARBINARY(512) PRIMARY KEY, fence BIGINT NOT NULL) \
                               ENGINE = InnoDB, ROW_FORMAT = DYNAMIC";

/// Locks `key` until `tx` commits, rolls back or loses its connection. Other transactions that lock
/// the same key wait until then.
///
/// This lock is independent of those of [`SqlLock`](crate::SqlLock). To bound the wait, set the
/// transaction's `lock_timeout` (PostgreSQL) or `innodb_lock_wait_timeout` (MySQL, MariaDB).
///
/// # Errors
/// [`Error::Unavailable`] on a lock wait timeout or a deadlock. [`Error::Configuration`] if `key`
/// is not a valid [`Key`] or the table does not exist. Roll back after any error.
///
/// # Cancel safety
/// The lock may still be acquired after cancellation, so roll back.
pub async fn lock_in_transaction<T: Transaction>(tx: &mut T, key: impl AsRef<str>) -> Result<()> {
    tx.lock(&Key::new(key.as_ref())?).await
}

/// Checks that no write was made with a newer fencing token for `key`, and blocks other callers for
/// that key until `tx` ends.
///
/// `fence` is the value of [`Guard::fence`](lockkit_core::Guard::fence). It can come from any
/// backend, but the tokens of all writers of a key must form one sequence: use the same store and
/// `fence_offset`, or change stores with a migration. A token can be used repeatedly.
///
/// # Errors
/// [`Error::Lost`] if a newer holder has written; roll back. Otherwise as [`lock_in_transaction`].
///
/// # Cancel safety
/// As [`lock_in_transaction`].
#[doc(alias = "fencing_token")]
pub async fn check_fence<T: Transaction>(
    tx: &mut T,
    key: impl AsRef<str>,
    fence: u64,
) -> Result<()> {
    let key = Key::new(key.as_ref())?;
    let number = i64::try_from(fence)
        .map_err(|_| Error::configuration("invalid fencing token: it does not fit in 63 bits"))?;
    match tx.check(&key, number).await? {
        Some(latest) if latest > fence => Err(Error::overtaken(key, fence, latest)),
        _ => Ok(()),
    }
}

mod sealed {
    pub trait Sealed {}
}

/// A transaction of `sqlx`: `Transaction<'_, Postgres>` or `Transaction<'_, MySql>`.
#[async_trait]
pub trait Transaction: sealed::Sealed + Send {
    /// See [`lock_in_transaction`].
    ///
    /// # Cancel safety
    /// As [`lock_in_transaction`].
    #[doc(hidden)]
    async fn lock(&mut self, key: &Key) -> Result<()>;

    /// Records the fencing token, and returns the highest one recorded for `key`.
    ///
    /// # Cancel safety
    /// As [`check_fence`].
    #[doc(hidden)]
    async fn check(&mut self, key: &Key, fence: i64) -> Result<Option<u64>>;
}

fn convert_error(error: sqlx::Error, create_table: &str) -> Error {
    let error = classify("the database", error);
    if error.code == Some(Code::MissingTable) {
        return Error::configuration(format!(
            "the table of fencing tokens does not exist; run: {create_table}"
        ));
    }
    error.into()
}

mod postgres {
    use super::{
        Error, Key, POSTGRES_TABLE, Result, Transaction, async_trait, convert_error, sealed,
    };

    const LOCK: &str = "INSERT INTO lockkit_fences AS f VALUES ($1, 0) \
                        ON CONFLICT (name) DO UPDATE SET fence = f.fence";

    /// Keeps and returns the higher of the stored and the given fencing token.
    const CHECK: &str = "INSERT INTO lockkit_fences AS f VALUES ($1, $2) ON CONFLICT (name) \
                         DO UPDATE SET fence = greatest(f.fence, EXCLUDED.fence) RETURNING fence";

    type SqlxTransaction<'t> = sqlx::Transaction<'t, sqlx::Postgres>;

    impl sealed::Sealed for SqlxTransaction<'_> {}

    #[async_trait]
    impl Transaction for SqlxTransaction<'_> {
        async fn lock(&mut self, key: &Key) -> Result<()> {
            let lock = sqlx::query(LOCK).bind(key.as_str().as_bytes()).execute(&mut **self).await;
            lock.map(drop).map_err(|error| convert_error(error, POSTGRES_TABLE))
        }

        async fn check(&mut self, key: &Key, fence: i64) -> Result<Option<u64>> {
            let check = sqlx::query_scalar(CHECK).bind(key.as_str().as_bytes()).bind(fence);
            let latest: i64 = check
                .fetch_one(&mut **self)
                .await
                .map_err(|error: sqlx::Error| -> Error { convert_error(error, POSTGRES_TABLE) })?;
            Ok(u64::try_from(latest).ok())
        }
    }
}

mod mysql {
    use super::{Key, MYSQL_TABLE, Result, Transaction, async_trait, convert_error, sealed};

    const LOCK: &str =
        "INSERT INTO lockkit_fences VALUES (?, 0) ON DUPLICATE KEY UPDATE fence = fence";

    /// Keeps and returns the higher of the stored and the given fencing token.
    const CHECK: &str = "INSERT INTO lockkit_fences VALUES (?, LAST_INSERT_ID(?)) \
                         ON DUPLICATE KEY UPDATE \
                         fence = LAST_INSERT_ID(GREATEST(fence, VALUES(fence)))";

    type SqlxTransaction<'t> = sqlx::Transaction<'t, sqlx::MySql>;

    impl sealed::Sealed for SqlxTransaction<'_> {}

    #[async_trait]
    impl Transaction for SqlxTransaction<'_> {
        async fn lock(&mut self, key: &Key) -> Result<()> {
            let lock = sqlx::query(LOCK).bind(key.as_str().as_bytes()).execute(&mut **self).await;
            lock.map(drop).map_err(|error| convert_error(error, MYSQL_TABLE))
        }

        async fn check(&mut self, key: &Key, fence: i64) -> Result<Option<u64>> {
            let check = sqlx::query(CHECK).bind(key.as_str().as_bytes()).bind(fence);
            let done = check.execute(&mut **self).await;
            Ok(Some(done.map_err(|error| convert_error(error, MYSQL_TABLE))?.last_insert_id()))
        }
    }
}
