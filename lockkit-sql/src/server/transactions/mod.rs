//! Locks and fencing-token checks inside the application's own transactions.
//!
//! If the protected data is in the database, the transaction that changes it can give guarantees
//! that a separate lock cannot:
//!
//! - [`lock_in_transaction`] acquires a lock that lasts exactly as long as the transaction. A lock
//!   released before the commit would let the next holder read stale data.
//! - [`begin_fenced`] rejects the write of a holder that lost its lock, for example after a pause or
//!   a partition longer than its TTL. It accepts the guards of any backend with fencing tokens.
//! - [`check_fence`] is the same check for a transaction that has already begun, or for a fencing
//!   token without its guard. It does not limit how long a paused holder blocks its successors.
//!
//! They need the table that [`POSTGRES_TABLE`] or [`MYSQL_TABLE`] creates. The two fencing checks are
//! for exclusive locks, because the holders of permits or of a shared lock have different tokens at the
//! same time.
//!
//! Read the protected data only after the lock or the check. In addition, **make that call the
//! transaction's first statement, use READ COMMITTED, or read with `FOR UPDATE`**. At the default
//! isolation level of MySQL and MariaDB, an earlier `SELECT` from any table fixes a
//! [snapshot](fencing#stale-snapshots) that can lack the previous holder's commit. `begin_fenced` always
//! runs its check first.
//!
//! With another driver or version of sqlx, use [`fencing`], which has the same statements.
//!
//! `lock_in_transaction` locks a row, because MySQL has nothing like `pg_advisory_xact_lock`.

mod mysql;
mod postgres;

use std::time::Duration;

use async_trait::async_trait;
use lockkit_core::fencing::{self, FenceCheck};
use lockkit_core::{Error, Guard, Key, Result};

use crate::server::error::{Code, classify};

/// The statement that creates the table in PostgreSQL. Its definition is frozen.
pub const POSTGRES_TABLE: &str = fencing::POSTGRES_TABLE;

/// The statement that creates the table in MySQL and MariaDB. Its definition is frozen.
pub const MYSQL_TABLE: &str = fencing::MYSQL_TABLE;

/// Locks `key` until `tx` commits, rolls back or loses its connection. Other transactions that lock
/// the same key wait until then.
///
/// Make it the first statement of `tx`, use READ COMMITTED, or read with `FOR UPDATE`. Otherwise a
/// [stale snapshot](fencing#stale-snapshots) can lose an update.
///
/// This lock is independent of those of [`SqlLock`](crate::SqlLock). To bound the wait, set the
/// transaction's `lock_timeout` (PostgreSQL) or `innodb_lock_wait_timeout` (MySQL, MariaDB).
///
/// # Errors
/// [`Error::Unavailable`] on a lock wait timeout, a deadlock or a serialization failure.
/// [`Error::Configuration`] if `key` is not a valid [`Key`] or the table does not exist. Roll back after
/// any error.
///
/// # Cancel safety
/// The lock may still be acquired after cancellation, so roll back.
pub async fn lock_in_transaction<T: Transaction>(tx: &mut T, key: impl AsRef<str>) -> Result<()> {
    tx.lock(&Key::new(key.as_ref())?).await
}

/// Begins a transaction on a PostgreSQL or MySQL `pool`, and runs [`check_fence`] in it with the key
/// and the fencing token of `guard`, which must be exclusive.
///
/// The server rolls the transaction back if it is idle for the lock's TTL, or at least one second, so a
/// paused or disconnected holder blocks its successors only for that long. The limit applies between
/// any two statements, even if the lock is still held. A stricter limit of the session stays in force.
///
/// MySQL and MariaDB can only set that limit for a whole session. Unless the session already has a
/// stricter one, its connection is therefore closed after the transaction, and the pool replaces it.
///
/// # Errors
/// [`Error::Lost`] if the lock has been lost or a newer holder has written.
/// [`Error::Configuration`] if the guard has no fencing token or the table does not exist.
/// [`Error::Unavailable`] if the pool has no connection, or on a lock wait timeout.
///
/// # Cancel safety
/// Cancel-safe: the transaction is rolled back.
#[doc(alias = "fencing_token")]
pub async fn begin_fenced<DB: sealed::Database>(
    pool: &sqlx::Pool<DB>,
    guard: &Guard,
) -> Result<sqlx::Transaction<'static, DB>> {
    let check = FenceCheck::new(guard)?;
    let idle_limit = fencing::idle_limit(guard);
    let tx = DB::begin_with_idle_limit(pool, idle_limit).await;
    let mut tx = tx.map_err(|error| classify(SERVER, error))?;
    check_token(DB::as_transaction(&mut tx), &check).await?;
    Ok(tx)
}

/// Checks that no write was made with a newer fencing token for `key`, and blocks other callers for
/// that key until `tx` ends. If the caller is paused before then, they wait for as long as the server
/// keeps its session. Prefer [`begin_fenced`], which limits that time.
///
/// Make it the first statement of `tx`, use READ COMMITTED, or read with `FOR UPDATE`. Otherwise a
/// [stale snapshot](fencing#stale-snapshots) can lose an update.
///
/// `fence` is the [`Guard::fence`] of an exclusive lock. It can come from any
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
    check_token(tx, &FenceCheck::from_token(Key::new(key.as_ref())?, fence)?).await
}

async fn check_token(tx: &mut dyn Transaction, check: &FenceCheck) -> Result<()> {
    check.verify(tx.check(check).await?)
}

mod sealed {
    use futures_util::future::BoxFuture;

    use super::{Duration, Transaction};

    pub trait Sealed {}

    /// `sqlx::Postgres` or `sqlx::MySql`.
    pub trait Database: sqlx::Database {
        /// Begins a transaction that the server ends once it has been idle for `limit`, or earlier
        /// if the session's own limit is stricter. Later users of the pool are unaffected.
        fn begin_with_idle_limit(
            pool: &sqlx::Pool<Self>,
            limit: Duration,
        ) -> BoxFuture<'_, sqlx::Result<sqlx::Transaction<'static, Self>>>;

        fn as_transaction<'a>(
            tx: &'a mut sqlx::Transaction<'static, Self>,
        ) -> &'a mut dyn Transaction;
    }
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

    /// Records the fencing token, and returns the highest one recorded for its key.
    ///
    /// # Cancel safety
    /// As [`check_fence`].
    #[doc(hidden)]
    async fn check(&mut self, check: &FenceCheck) -> Result<i64>;
}

/// The server's name in messages.
const SERVER: &str = "the database";

fn convert_error(error: sqlx::Error, create_table: &str) -> Error {
    let error = classify(SERVER, error);
    if error.code == Some(Code::MissingTable) {
        return Error::configuration(format!(
            "the table of fencing tokens does not exist; run: {create_table}"
        ));
    }
    error.into()
}
