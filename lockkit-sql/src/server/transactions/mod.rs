//! Locks and fencing-token checks inside the application's own transactions.
//!
//! If the protected data is in the database, the transaction that changes it can give guarantees
//! that a separate lock cannot:
//!
//! - [`lock_in_transaction`] acquires a lock that lasts exactly as long as the transaction. A lock
//!   released before the commit would let the next holder read stale data.
//! - [`begin_fenced`] rejects the write of a holder that lost its lock, for example after a pause or
//!   a partition longer than its TTL. It accepts the guards of any backend with fencing tokens.
//! - [`check_guards`] and [`check_fence`] run the same check in a transaction that has already begun.
//!   They do not limit how long a paused holder blocks its successors.
//!
//! They need the table that [`POSTGRES_TABLE`] or [`MYSQL_TABLE`] creates. Read the protected data only
//! after the lock or the check. If the transaction's snapshot lacks the previous holder's commit, the
//! call fails with a retryable error: roll back, and retry the whole transaction.
//!
//! Pass all keys of a transaction to one call. It locks them in one order, so the keys of two calls cannot
//! deadlock, and no key's lock or check fixes the snapshot while the transaction still waits for another
//! key. In MySQL, a rollback can still [deadlock the waiters](lock_in_transaction#retrying) for a new key.
//!
//! | One key | Several keys |
//! | --- | --- |
//! | [`lock_in_transaction`] | [`lock_all_in_transaction`] |
//! | [`begin_fenced`] | [`begin_fenced_all`] |
//! | [`check_guards`] | [`check_guards`] |
//! | [`check_fence`] | [`check_fences`] |
//!
//! With another driver or version of sqlx, use [`fencing`], which works on the same table.
//!
//! A snapshot is never stale at READ COMMITTED. On MySQL and MariaDB, it is not stale at REPEATABLE READ
//! either if the call precedes the transaction's first `SELECT`.
//!
//! The functions prepare no statement in PostgreSQL, so they work behind a pooler in transaction mode. Your
//! own queries may need sqlx's `persistent(false)` there. The URL's `schema=` does not apply to their
//! table. Delete a key's rows only when no open transaction can use the key, and no client with an older
//! token may still write.
//!
//! The examples `released_before_commit` and `late_writer` of `lockkit-sql` show what goes wrong without
//! these functions.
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
/// This lock is independent of those of [`SqlLock`](crate::SqlLock). To bound the wait, set the
/// transaction's `lock_timeout` (PostgreSQL) or `innodb_lock_wait_timeout` (MySQL, MariaDB).
///
/// # Retrying
/// On MySQL and MariaDB, waiters can deadlock on a key that no transaction has committed yet. If its
/// holder rolls back, the key's new row disappears, and `InnoDB` leaves each waiter with a gap lock that
/// blocks the others' inserts. The server then rolls back whole transactions, so only the caller can
/// retry:
///
/// ```
/// # mod lockkit { pub use lockkit_sql as sql; }
/// use lockkit::sql::transactions::lock_in_transaction;
///
/// const MAX_ATTEMPTS: u32 = 10;
///
/// async fn redeem(pool: &sqlx::MySqlPool) -> Result<(), Box<dyn std::error::Error>> {
///     let mut attempts = 0;
///     let mut tx = loop {
///         attempts += 1;
///         let mut tx = pool.begin().await?;
///         match lock_in_transaction(&mut tx, "coupon:7").await {
///             Ok(()) => break tx,
///             Err(error) if error.is_retryable() && attempts < MAX_ATTEMPTS => tx.rollback().await?,
///             Err(error) => return Err(error.into()),
///         }
///     };
///     sqlx::query("UPDATE coupons SET uses = uses + 1 WHERE id = 7").execute(&mut *tx).await?;
///     Ok(tx.commit().await?)
/// }
/// # fn main() {}
/// ```
///
/// # Errors
/// [`Error::Unavailable`] on a lock wait timeout, a deadlock or a stale snapshot; [retry](#retrying) the
/// transaction.
/// [`Error::Configuration`] if `key` is not a valid [`Key`] or the table does not exist. Roll back after
/// any error.
///
/// # Cancel safety
/// The lock may still be acquired after cancellation, so roll back.
pub async fn lock_in_transaction<T: Transaction>(tx: &mut T, key: impl AsRef<str>) -> Result<()> {
    tx.lock(&[Key::new(key)?]).await
}

/// Like [`lock_in_transaction`], for several keys. Their order and any duplicates do not matter.
///
/// # Errors
/// As [`lock_in_transaction`].
///
/// # Cancel safety
/// As [`lock_in_transaction`].
pub async fn lock_all_in_transaction<T: Transaction>(
    tx: &mut T,
    keys: impl IntoIterator<Item: AsRef<str>>,
) -> Result<()> {
    let mut keys = keys.into_iter().map(Key::new).collect::<Result<Vec<_>>>()?;
    keys.sort();
    keys.dedup();
    tx.lock(&keys).await
}

/// Begins a transaction on a PostgreSQL or MySQL `pool`, and checks the fencing token of `guard` in it.
/// If the token is stale, the guard loses its lock and releases it.
///
/// The server rolls the transaction back if it is idle for the lock's TTL, or at least one second, so a
/// paused or disconnected holder blocks its successors only for that long. The limit applies between
/// any two statements, even if the lock is still held. A stricter limit of the session stays in force.
///
/// MySQL and MariaDB can only set that limit for a whole session. Unless the session already has a
/// stricter one, its connection is therefore closed after the transaction, and the pool replaces it.
///
/// A transaction is not idle if it keeps sending statements, runs a long one, or stops in the middle of a
/// request or result. Run the work in [`Guard::with`], and set the server's statement and network timeouts.
/// A MySQL proxy may not apply the limit, or may keep the server's session active. Blocked successors fail
/// after `lock_timeout`, which has no limit by default, or `innodb_lock_wait_timeout`.
///
/// ```
/// # mod lockkit { pub use {lockkit_core::Guard, lockkit_sql as sql}; }
/// use lockkit::sql::transactions::begin_fenced;
///
/// async fn restock(pool: &sqlx::PgPool, guard: &lockkit::Guard) -> Result<(), Box<dyn std::error::Error>> {
///     let mut tx = begin_fenced(pool, guard).await?; // Fails if a later holder has written.
///     sqlx::query("UPDATE stock SET quantity = 9 WHERE article = 7").execute(&mut *tx).await?;
///     Ok(tx.commit().await?)
/// }
/// # fn main() {}
/// ```
///
/// # Errors
/// [`Error::Lost`] if the lock has been lost or a newer holder has written.
/// [`Error::Configuration`] if the lock is not exclusive or has no fencing token, or the table does not
/// exist.
/// [`Error::Unavailable`] if the pool has no connection, or on a lock wait timeout or a deadlock.
///
/// # Cancel safety
/// Cancel-safe: the transaction is rolled back.
#[doc(alias = "fencing_token")]
pub async fn begin_fenced<DB: sealed::Database>(
    pool: &sqlx::Pool<DB>,
    guard: &Guard,
) -> Result<sqlx::Transaction<'static, DB>> {
    begin_fenced_all(pool, [guard]).await
}

/// Like [`begin_fenced`], for several guards, such as those of a [`Guards`](lockkit_core::Guards). The
/// idle limit is the shortest of their TTLs.
///
/// # Errors
/// As [`begin_fenced`]. Also [`Error::Configuration`] if one key has two different tokens.
///
/// # Cancel safety
/// Cancel-safe: the transaction is rolled back.
pub async fn begin_fenced_all<'a, DB: sealed::Database>(
    pool: &sqlx::Pool<DB>,
    guards: impl IntoIterator<Item = &'a Guard>,
) -> Result<sqlx::Transaction<'static, DB>> {
    let guards: Vec<&Guard> = guards.into_iter().collect();
    let checks = FenceCheck::all(guards.iter().copied())?;
    let idle_limit = guards.into_iter().map(fencing::idle_limit).min();

    let tx = match idle_limit {
        Some(limit) => DB::begin_with_idle_limit(pool, limit).await,
        None => pool.begin().await,
    };
    let mut tx = tx.map_err(|error| classify(SERVER, error))?;
    DB::as_transaction(&mut tx).check_first(&checks).await?;
    Ok(tx)
}

/// Runs the check of [`begin_fenced_all`] in a transaction that has already begun, without its idle
/// limit. Pass `&guards`, or `[&guard]` for one guard.
///
/// # Errors
/// As [`begin_fenced_all`]. Also [`Error::Unavailable`] on a stale snapshot; retry the transaction.
/// Roll back after any error.
///
/// # Cancel safety
/// As [`lock_in_transaction`].
pub async fn check_guards<'a, T: Transaction>(
    tx: &mut T,
    guards: impl IntoIterator<Item = &'a Guard>,
) -> Result<()> {
    let checks = FenceCheck::all(guards)?;
    tx.check(&checks).await
}

/// Checks that no write was made with a newer fencing token for `key`, and blocks other callers for
/// that key until `tx` ends. If the caller is paused before then, they wait for as long as the server
/// keeps its session.
///
/// This is for a token that was passed on without its guard. If you have the guard, use
/// [`begin_fenced`] or [`check_guards`], which also end it if its token is stale.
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
    tx.check(&[FenceCheck::from_token(key, fence)?]).await
}

/// Like [`check_fence`], for several pairs of a key and its fencing token, in any order.
///
/// # Errors
/// As [`check_fence`]. Also [`Error::Configuration`] if one key has two different tokens.
///
/// # Cancel safety
/// As [`lock_in_transaction`].
pub async fn check_fences<T: Transaction, K: AsRef<str>>(
    tx: &mut T,
    fences: impl IntoIterator<Item = (K, u64)>,
) -> Result<()> {
    let checks = FenceCheck::from_tokens(fences)?;
    tx.check(&checks).await
}

mod sealed {
    use futures_util::future::BoxFuture;

    use super::{Duration, FenceCheck, Key, Result, Transaction, async_trait};

    #[async_trait]
    pub trait Statements: Send {
        /// Locks `keys`, which are sorted.
        async fn lock(&mut self, keys: &[Key]) -> Result<()>;

        /// Runs and verifies `checks`, which are sorted.
        async fn check(&mut self, checks: &[FenceCheck]) -> Result<()>;

        /// Like [`check`](Self::check), in a transaction that has not read anything yet.
        async fn check_first(&mut self, checks: &[FenceCheck]) -> Result<()> {
            self.check(checks).await
        }
    }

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
pub trait Transaction: sealed::Statements {}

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
