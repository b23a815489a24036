//! The public options for PostgreSQL, MySQL and MariaDB.

use std::ops::RangeInclusive;
use std::time::Duration;

use lockkit_core::Names;

use crate::common::strategy::Strategy;

/// The valid range of [`SqlOptions::pool`].
pub(crate) const POOL_SIZES: RangeInclusive<u64> = 1..=1000;

/// Options for PostgreSQL, MySQL and MariaDB, in addition to [`Settings`](lockkit_core::Settings).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SqlOptions {
    /// The locking strategy (`strategy=`). Clients that share locks must use the same one. Default:
    /// `table`.
    pub strategy: Strategy,
    /// The table name (`table=`). Clients that share locks must use the same one. Default:
    /// `lockkit_claims` for `table`, `lockkit_versions` for `version`, otherwise `lockkit_rows`.
    ///
    /// It has up to 48 characters from `a-z`, `0-9` and `_`, and does not start with a digit or `sqlite_`.
    pub table: Option<String>,
    /// PostgreSQL only: the schema of the table and its sequence (`schema=`). It must exist, and
    /// its name is case-sensitive. Default: the user's `search_path` decides.
    ///
    /// It has up to 63 ASCII letters, digits, `_` and `-`, and does not start with `pg_`.
    pub schema: Option<String>,
    /// Whether to create a missing table (`migrate=`). Default: `true`. To create it yourself, see
    /// [`postgres_schema`](crate::postgres_schema) and [`mysql_schema`](crate::mysql_schema).
    pub migrate: bool,
    /// The maximum number of connections for acquire attempts and releases (`pool=`), from 1 to
    /// 1000. Default: 8. Renewals and release notifications use additional connections. With
    /// `for-update` and `advisory`, it also limits the number of held locks.
    ///
    /// A burst opens that many connections at once, so the handshakes of a pool of hundreds can overload a
    /// small server.
    pub pool: usize,
    /// PostgreSQL only: commit without waiting for the disk (`durability=relaxed`). This is faster,
    /// but a server crash can lose the last grants, so two clients can hold the same key. Default:
    /// `false`.
    ///
    /// Watermarks still wait for the disk. Behind a pooler, `synchronous_commit` decides instead.
    pub relaxed: bool,
    /// PostgreSQL only: declares that any pooler in front of the server is in session mode
    /// (`pool_mode=session`), which `advisory` needs. Other strategies ignore it. Default: `false`.
    pub session_pooler: bool,
    /// How `advisory` derives a lock from a key (`names=`). By default it hashes the key. With
    /// [`Names::Raw`], the key is the argument of `pg_advisory_lock` (`42` or `1,2`) or `GET_LOCK`.
    /// Clients that share locks must agree on it. Other strategies always store keys unchanged.
    ///
    /// A raw name applies to the whole PostgreSQL database or MySQL server, but clients still need the same
    /// table for their fencing tokens. A name that the server cannot accept is a configuration error:
    ///
    /// - PostgreSQL accepts one signed 64-bit or two 32-bit integers, without `+`, spaces or leading zeros.
    ///   If the other program uses `hashtext('job')`, use its result. The `_shared` functions correspond to
    ///   shared mode, and the `_xact_` functions use the same locks.
    /// - MySQL accepts up to 64 characters from U+0001 to U+FFFF, in lower case because the server ignores
    ///   case.
    /// - MariaDB accepts up to 192 case-sensitive bytes without NUL. Non-ASCII names need a UTF-8
    ///   connection.
    pub names: Names,
    /// Whether locks have fencing tokens (`fences=`). Only `advisory` can do without them, and its
    /// locks then need no table. Default: `true`.
    ///
    /// Clients with and without tokens exclude each other. Without tokens, renewals write nothing, so they
    /// succeed even on a primary that has lost its synchronous replica. A process that starts after a
    /// failover has no grace period unless the table of watermarks exists. In PostgreSQL, the first job
    /// also creates the lock table, which determines the schema. An audit log of MySQL or MariaDB can show
    /// a failed `UPDATE` of that table, with which each new connection tests the server.
    pub fences: bool,
    /// How long no lock is granted after a restart or a failover that can have lost some
    /// (`grace_period=`). Default (`None`): the client's TTL, by whose end even a holder that cannot
    /// reach the database has stopped.
    pub grace_period: Option<Duration>,
}

impl Default for SqlOptions {
    fn default() -> Self {
        Self {
            strategy: Strategy::Table,
            table: None,
            schema: None,
            migrate: true,
            pool: 8,
            relaxed: false,
            session_pooler: false,
            names: Names::Encoded,
            fences: true,
            grace_period: None,
        }
    }
}
