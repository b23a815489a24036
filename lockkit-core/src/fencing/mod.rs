//! Fencing checks that the application runs on its own connection, with any driver.
//!
//! A holder can be paused, lose its lock, and write when it resumes. To reject that write, the
//! protected resource records the highest [fencing token](crate::Guard::fence) that it has seen for
//! the key. This module has the statements that do so. It performs no I/O and needs no backend
//! feature, and the lock can be in any store with fencing tokens.
//!
//! 1. Create a [`FenceCheck`] from the guard.
//! 2. Run the statement for your resource, with the check's arguments.
//! 3. Pass the reply to [`FenceCheck::verify`].
//!
//! | Resource | Set-up | Statement | Arguments |
//! | --- | --- | --- | --- |
//! | PostgreSQL | [`POSTGRES_TABLE`] | [`POSTGRES_CHECK`] | [`name`](FenceCheck::name), [`token`](FenceCheck::token) |
//! | SQLite | [`SQLITE_TABLE`] | [`SQLITE_CHECK`] | The same |
//! | Redis | None | [`REDIS_SCRIPT`] | [`FenceCheck::redis`] |
//! | MySQL, MariaDB | [`MYSQL_TABLE`] | Three statements | See [`FenceCheck::verify_mysql`] |
//!
//! In SQL, run the check **in the transaction that writes, before it reads the protected data**, and
//! roll back if it fails. The check locks the key's row until the transaction ends, so
//! [limit its idle time](idle_limit). It uses nothing beyond that transaction, so it works behind a
//! pooler. `begin_fenced` and the functions beside it run the check with sqlx.
//!
//! ```
//! # use lockkit_core as lockkit;
//! use lockkit::fencing::{FenceCheck, POSTGRES_CHECK};
//!
//! # fn query_one(_: &str, _: &[u8], token: i64) -> i64 { token }
//! fn check(guard: &lockkit::Guard) -> lockkit::Result<()> {
//!     let check = FenceCheck::new(guard)?;
//!     let latest: i64 = query_one(POSTGRES_CHECK, check.name(), check.token()); // Your driver.
//!     check.verify(latest)
//! }
//! ```
//!
//! Every writer must use the check and the same key, and their tokens must form one sequence: use the
//! same store and `fence_offset`, or change stores with a migration. A token can be used repeatedly.
//!
//! # Stale snapshots
//! A transaction that reads from a snapshot can miss the previous holder's commit. The check then
//! fails, and you must retry the whole transaction. PostgreSQL and SQLite fail the statement itself. On
//! MySQL and MariaDB, [`FenceCheck::verify_mysql`] returns a retryable error.

mod mysql;
mod redis;
pub(crate) mod redis_slot;
mod sql;

use std::cmp::Ordering;

pub use self::mysql::{MYSQL_COUNT, MYSQL_LOCK, MYSQL_READ, MYSQL_TABLE};
pub use self::redis::{REDIS_SCRIPT, RedisCall};
pub use self::sql::{
    POSTGRES_CHECK, POSTGRES_IDLE_LIMIT, POSTGRES_TABLE, SQLITE_CHECK, SQLITE_TABLE, idle_limit,
};
use crate::api::{Guard, OvertakenNotifier};
use crate::types::{Error, Key, Mode, Result};

/// A key and its fencing token, as the arguments of a check. See the [module](self).
#[derive(Debug, Clone)]
#[doc(alias = "fencing_token")]
#[must_use = "nothing is checked until you run the statement and verify its reply"]
pub struct FenceCheck {
    key: Key,
    /// Never negative.
    token: i64,
    /// `None` if the token was passed on without its guard.
    notifier: Option<OvertakenNotifier>,
}

impl FenceCheck {
    /// Creates the check for the key and the fencing token of `guard`. The check does not keep the lock
    /// held.
    ///
    /// # Errors
    /// [`Error::Configuration`] if the lock is not exclusive or has no fencing token. [`Error::Lost`]
    /// or [`Error::NotHeld`] if it is no longer held.
    pub fn new(guard: &Guard) -> Result<Self> {
        if guard.mode() != Mode::Exclusive {
            return Err(Error::configuration(format!(
                "cannot check the fencing token of `{}`: its mode is {}, whose holders have different \
                 tokens at the same time; acquire an exclusive lock, or one key of a pool with `any`",
                guard.key().redacted(),
                guard.mode()
            )));
        }

        guard.ensure_held()?;
        let Some(fence) = guard.fence() else {
            return Err(Error::configuration(format!(
                "cannot check the fencing token of `{}`: the lock has no fencing token; connect with \
                 `Require::fenced` to detect this at startup",
                guard.key().redacted()
            )));
        };

        let check = Self::from_key(guard.key().clone(), fence)?;
        Ok(Self { notifier: Some(guard.overtaken_notifier()), ..check })
    }

    /// Creates the checks for several guards, such as those of a [`Guards`](crate::Guards), sorted by
    /// key. Transactions that run their checks in this order cannot deadlock on them.
    ///
    /// # Errors
    /// As [`new`](Self::new). Also [`Error::Configuration`] if one key has two different tokens.
    pub fn all<'a>(guards: impl IntoIterator<Item = &'a Guard>) -> Result<Vec<Self>> {
        sorted(guards.into_iter().map(Self::new).collect::<Result<_>>()?)
    }

    /// Creates the check for a token that was passed on without its guard, such as `LOCKKIT_FENCE` in a
    /// command of `lockkit run`. It must be the token of an exclusive lock.
    ///
    /// # Errors
    /// [`Error::Configuration`] if `key` is invalid, or `fence` exceeds `i64::MAX`, which no fencing
    /// token does.
    pub fn from_token(key: impl AsRef<str>, fence: u64) -> Result<Self> {
        Self::from_key(Key::new(key)?, fence)
    }

    fn from_key(key: Key, fence: u64) -> Result<Self> {
        let token = i64::try_from(fence).map_err(|_| {
            Error::configuration("invalid fencing token: it does not fit in 63 bits")
        })?;
        Ok(Self { key, token, notifier: None })
    }

    /// Like [`all`](Self::all), for tokens that were passed on without their guards.
    ///
    /// # Errors
    /// As [`from_token`](Self::from_token). Also [`Error::Configuration`] if one key has two different
    /// tokens.
    pub fn from_tokens(
        tokens: impl IntoIterator<Item = (impl AsRef<str>, u64)>,
    ) -> Result<Vec<Self>> {
        let checks = tokens.into_iter().map(|(key, fence)| Self::from_token(key, fence));
        sorted(checks.collect::<Result<_>>()?)
    }

    /// Returns the first parameter of the SQL statements: the key, to be bound as bytes.
    pub fn name(&self) -> &[u8] {
        self.key.as_str().as_bytes()
    }

    /// Returns the second parameter of the SQL statements: the fencing token.
    pub fn token(&self) -> i64 {
        self.token
    }

    /// Returns `Ok` if the resource has accepted the token. `latest` is the reply to the check: the
    /// highest token that the resource has seen, including this one.
    ///
    /// If the token is stale and the check was created from a guard, that guard loses its lock with the
    /// same reason, and releases it at once.
    ///
    /// # Errors
    /// - [`Error::Lost`] with [`LossReason::Overtaken`](crate::LossReason::Overtaken): the token is
    ///   stale, because a later holder has used the resource.
    /// - [`Error::Configuration`]: `latest` is below the token, so it is not the check's reply.
    pub fn verify(&self, latest: i64) -> Result<()> {
        match latest.cmp(&self.token) {
            Ordering::Equal => Ok(()),
            Ordering::Greater => {
                let by = latest.unsigned_abs();
                if let Some(notifier) = &self.notifier {
                    notifier.notify(by);
                }
                Err(Error::overtaken(self.key.clone(), self.token.unsigned_abs(), by))
            }
            Ordering::Less => Err(Error::configuration(format!(
                "the fencing check of `{}` cannot have returned {latest} for the token {}; pass the \
                 value that the statement returns, not its row count; for MySQL, call `verify_mysql`",
                self.key.redacted(),
                self.token
            ))),
        }
    }
}

/// Sorts `checks` by key, and keeps one for each key.
fn sorted(mut checks: Vec<FenceCheck>) -> Result<Vec<FenceCheck>> {
    checks.sort_by(|a, b| a.key.cmp(&b.key));
    checks.dedup_by(|a, b| a.key == b.key && a.token == b.token);

    if let Some(pair) = checks.windows(2).find(|pair| pair[0].key == pair[1].key) {
        return Err(Error::configuration(format!(
            "cannot check two fencing tokens of `{}`: a resource records one sequence of tokens for \
             each key, so check only the token of one store",
            pair[0].key.redacted()
        )));
    }
    Ok(checks)
}
