//! The public client for PostgreSQL, MySQL and MariaDB.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use lockkit_core::url::{ConnectUrl, TlsFiles};
use lockkit_core::{
    Admin, AdminOps, Claim, ClaimOps, Contender, Core, DistributedLock, Error, Result, Settings,
};

use crate::common::strategy::Strategy;
use crate::common::table::TableName;
use crate::server::admin::SqlAdmin;
use crate::server::capabilities::capabilities;
use crate::server::client::Client;
use crate::server::config::location::Location;
use crate::server::config::options::{POOL_SIZES, SqlOptions};
use crate::server::config::{self, libpq};
use crate::server::deployment::Usage;
use crate::server::format::dialect::Dialect;
use crate::server::format::schema::create_statements;
use crate::server::gate::{Gate, Gatekeeper};
use crate::server::hosts::candidate::{ApplicationPool, Candidate};
use crate::server::hosts::connector::Connector;
use crate::server::strategy::LockStrategy;
use crate::server::strategy::session::SessionStrategy;
use crate::server::strategy::table::TableStrategy;
use crate::server::strategy::version::VersionStrategy;

/// Locks in PostgreSQL, MySQL or MariaDB.
///
/// Clones share the same connections.
///
/// - [`Strategy`] selects how locks are stored. The default is a table with one row per key.
/// - Expiry uses the server's clock, read by the statement that grants or renews.
/// - Rows may be deleted manually. The holder detects the loss within TTL/3.
///
/// # Checks
/// A client warns about the same settings as `lockkit doctor` when it opens a connection, except about
/// clocks and privileges. Its silence is no proof: it does not notice later changes on an open connection,
/// and may skip a check on a slow server. With the requirement `failover-safe`, a check that times out
/// fails the connection.
///
/// The client grants no lock, and creates no table, on these deployments. Holders still renew and release
/// their locks, and record their jobs. A refused acquire repeats the check at most once per second.
///
/// | Finding | Deployment |
/// | --- | --- |
/// | `separate-stores` | Two hosts of the URL are separate primaries |
/// | `duplicate-table` | PostgreSQL's default `search_path` gives users different lock tables. The clients of the oldest one continue |
/// | `local-locks` | `for-update` or `advisory` on Galera or multi-primary Group Replication |
/// | `table-definition` | A MySQL lock table lacks its unique key, or has an `AUTO_INCREMENT` column |
/// | `table-engine` | A MySQL table's engine has no transactions, with `for-update` or in a multi-primary cluster. `BLACKHOLE` is refused with `table` and `version` too |
///
/// # Privileges
/// - Without `INSERT`, new keys cannot be locked. Without `DELETE`, unused rows remain. `version` needs
///   neither `DELETE` on its lock table nor a sequence. Without `UPDATE` on PostgreSQL's sequence, fencing
///   tokens can decrease.
/// - Without `PROCESS`, a MySQL client cannot check replication. It does not warn, but `failover-safe`
///   fails, and every failover starts a grace period.
/// - On MySQL and MariaDB, the tables may have triggers that do not change lockkit's columns.
/// - Under row-level security, a report such as `inspect` or `jobs` fails if the user's policies show no
///   rows. It warns if they have a condition, because it then covers only the visible keys. That does not
///   fail `lockkit jobs --strict`, so that a tenant can check its own jobs.
/// - A missing schema or database is a configuration error even for a report. So is a `search_path` without
///   any schema that the user may use.
///
/// ## The table of watermarks
/// If this table is missing and the client may not create it, jobs fail before their work starts, with the
/// statement that creates it. A new process then has no grace period, and watermarks read as zero. A MySQL
/// user with only table-level privileges cannot see that it is missing, and gets an error. `last_success`
/// needs only `SELECT`, and only `forget_job` needs `DELETE`.
///
/// In PostgreSQL, it belongs in the lock table's schema. A client that creates it copies the lock table's
/// owner and privileges, but later grants must name both tables. If you create it yourself, grant in the
/// same transaction. The client warns if it cannot give it that owner, because `DROP OWNED` drops a
/// short-lived user's tables.
///
/// # Connections
/// A client that holds locks pings one connection about once per second, to notice a failure early. One
/// that holds a lock or waits for one keeps two connections open. On MySQL and MariaDB, a client with
/// waiters occupies a server thread in the state `User sleep`, which can briefly delay an `ALTER TABLE`.
///
/// An overdue request counts against `pool` until the server responds or shows that it is not running it.
/// If the client cannot see the request, it waits for four minutes. That is so with `track_activities =
/// off`, and after a credentials provider has changed the user name, unless the PostgreSQL user has
/// `pg_read_all_stats`.
///
/// If the server is nearby, `close` waits up to 0.5 s for connections that are still in use. The server
/// counts an aborted connection if the process is killed, or exits while one is in use. That includes a
/// waiter's notification connection, for up to 250 ms after `close` on MySQL and MariaDB, and for a round
/// trip on PostgreSQL.
///
/// # Failures
/// - The client retries deadlocks and serialization failures.
/// - PostgreSQL's warnings can stop `tracing` from forwarding its events to a `log` logger that is installed
///   later, so install that before you connect.
/// - A row that another transaction has locked fails only the requests for its key, and occupies one
///   connection of each client. Writes that were sent before the client noticed keep theirs for 1 to 2 s.
/// - After a switchover, calls that only read can return outdated data from the former primary until it has
///   refused a write. They can also reach a replica while the primary is slow to connect.
/// - If two hosts accept writes, a client can switch between them and lose its locks.
/// - The client warns when it reconnects to another PostgreSQL, Galera or Group Replication cluster. With
///   `failover-safe`, it refuses such a cluster until you restart it, unless that has the address of the
///   old one. It does not detect a failover to an unrelated standalone MySQL or MariaDB server.
/// - A node of a multi-primary cluster that lags by more than `op_timeout` is unavailable.
///
/// ## Proxies
/// Requests start with `/*NO LOAD BALANCE*/`, which Pgpool-II obeys. If another proxy sends a client's
/// first grant to a replica, that grant fails with a configuration error. On MySQL and MariaDB, a new
/// connection and the read of a job's record fail on a read-only replica, and so does a wait for an
/// advisory lock. `inspect` and `list` can return stale results there, and `version` can report a released
/// key as busy. Such reads do not affect mutual exclusion.
///
/// A MySQL proxy may keep a connection across a failover. The client compares the `server_id` of each
/// grant, renewal and watermark with that of the connection's handshake, and reconnects if they differ. In
/// a Galera or Group Replication cluster, any node counts.
///
/// # Fencing tokens
/// Tokens follow the server's time in microseconds, about 1.8e15. They keep increasing after a failover, a
/// restore or a deletion, provided that the clock is then ahead of the last token. MySQL and MariaDB keep
/// the counter in the key's row. Every strategy except `version` deletes unused rows, so on these servers a
/// clock that steps back can lower a key's next token.
#[derive(Clone)]
pub struct SqlLock {
    core: Core,
    client: Arc<Client>,
    strategy: Arc<dyn LockStrategy>,
    gatekeeper: Arc<Gatekeeper>,
    admin: Arc<SqlAdmin>,
}

impl SqlLock {
    /// Creates a client for `postgres://[user[:password]@]host[,host][/database]` or
    /// `mysql://[user[:password]@]host[,host]/database`. It connects on first use, to the first
    /// host that accepts writes.
    ///
    /// The URL may use the forms and parameters of sqlx and libpq, such as sockets, `sslmode`,
    /// `sslrootcert`, `options` and `connect_timeout`. lockkit adds [`Settings::PARAMETERS`], those
    /// of [`SqlOptions`], `username`, `password_file`, `socket`, `tls_ca`, `tls_cert`, `tls_key`,
    /// `tls_insecure` and, for MySQL, `cleartext_password`. Parameters that only tune another
    /// library's connections are ignored.
    ///
    /// For PostgreSQL, the `PG*` environment variables and `.pgpass` supply what the URL omits.
    /// Password and TLS files are read again for each new connection.
    ///
    /// # Errors
    /// [`Error::Configuration`] for an invalid host, an unknown or invalid parameter, a security
    /// parameter that the driver cannot honour, or an unreadable password or TLS file.
    /// [`Error::Unsupported`] for a strategy or durability that the database does not support.
    pub fn from_url(url: &ConnectUrl) -> Result<Self> {
        let config = config::parse_url(url, &libpq::variable)?;
        TlsFiles::load(&config.connect.tls.files)?;
        let candidates = |core: &Core| {
            config.warnings.iter().for_each(|warning| core.warn(warning.as_str()));
            Candidate::all(&config, core)
        };
        let timeout = config.connect.connect_timeout;
        let settings = config.settings.clone();
        Self::new(config.dialect, candidates, timeout, settings, &config.options)
    }

    /// Creates a client for the database of `pool`. It connects on first use.
    ///
    /// ```
    /// # mod lockkit { pub use {lockkit_core::{Result, Settings}, lockkit_sql::{self as sql, SqlLock}}; }
    /// fn connect(pool: &sqlx::PgPool) -> lockkit::Result<lockkit::SqlLock> {
    ///     let mut options = lockkit::sql::SqlOptions::default();
    ///     options.schema = Some("locks".to_owned());
    ///     lockkit::SqlLock::from_postgres_pool(pool, lockkit::Settings::default(), options)
    /// }
    /// # fn main() {}
    /// ```
    ///
    /// The client opens its own connections, so that an exhausted pool cannot delay a renewal and
    /// lose the lock. Each one uses the pool's current connect options (server, user, TLS), so a
    /// password that is rotated with [`set_connect_options`](sqlx::Pool::set_connect_options) takes
    /// effect. For that, the client keeps a handle to the pool, but still works once it is closed.
    ///
    /// The pool's `after_connect` hook does not run on the client's connections: if it sets
    /// `search_path`, set [`SqlOptions::schema`].
    ///
    /// If the pool's options come to name another database, the client follows, warns, and loses the locks
    /// that it does not find there.
    ///
    /// # Errors
    /// As [`from_url`](Self::from_url).
    pub fn from_postgres_pool(
        pool: &sqlx::PgPool,
        settings: Settings,
        options: SqlOptions,
    ) -> Result<Self> {
        Self::from_pool(
            Dialect::Postgres,
            ApplicationPool::Postgres(pool.clone()),
            settings,
            &options,
        )
    }

    /// As [`from_postgres_pool`](Self::from_postgres_pool), for MySQL and MariaDB.
    ///
    /// # Errors
    /// As [`from_url`](Self::from_url).
    pub fn from_mysql_pool(
        pool: &sqlx::MySqlPool,
        settings: Settings,
        options: SqlOptions,
    ) -> Result<Self> {
        Self::from_pool(Dialect::MySql, ApplicationPool::MySql(pool.clone()), settings, &options)
    }

    fn from_pool(
        dialect: Dialect,
        pool: ApplicationPool,
        settings: Settings,
        options: &SqlOptions,
    ) -> Result<Self> {
        let candidates = |core: &Core| Ok(vec![Candidate::from_pool(pool, core)]);
        Self::new(dialect, candidates, None, settings, options)
    }

    fn new(
        dialect: Dialect,
        candidates: impl FnOnce(&Core) -> Result<Vec<Candidate>>,
        connect_timeout: Option<Duration>,
        settings: Settings,
        options: &SqlOptions,
    ) -> Result<Self> {
        if options.relaxed && dialect == Dialect::MySql {
            return Err(Error::unsupported(
                "mysql",
                "support for `durability=relaxed`; use the server's \
                 `innodb_flush_log_at_trx_commit`",
            ));
        }
        if !u64::try_from(options.pool).is_ok_and(|pool| POOL_SIZES.contains(&pool)) {
            let min = POOL_SIZES.start();
            let max = POOL_SIZES.end();
            let text = format!("option `pool` must be from {min} to {max}, not {}", options.pool);
            return Err(Error::configuration(text));
        }
        let strategy = options.strategy;
        if !options.fences && strategy != Strategy::Advisory {
            return Err(Error::configuration(format!(
                "`fences=false` requires `strategy=advisory`; the strategy `{}` stores its locks in \
                 a table, and always issues fencing tokens",
                strategy.name()
            )));
        }
        let table = TableName::or_default(options.table.as_deref(), strategy)?;
        let schema = options.migrate.then(|| create_statements(dialect, strategy, &table));
        let location = Location::new(dialect, table.clone(), options.schema.as_deref())?;
        let core = Core::new(capabilities(dialect, options), settings);
        core.set_connect_timeout(connect_timeout);
        let connector = Connector::new(
            dialect,
            candidates(&core)?,
            connect_timeout,
            Usage { location, strategy, relaxed: options.relaxed, has_table: options.fences },
            core.clone(),
        );
        let client = Arc::new(Client::new(connector, options.pool, schema));
        let strategy: Arc<dyn LockStrategy> = match strategy {
            Strategy::Table => Arc::new(TableStrategy::new(Arc::clone(&client), &table)),
            Strategy::Version => Arc::new(VersionStrategy::new(Arc::clone(&client), &table)),
            Strategy::ForUpdate | Strategy::Advisory => {
                Arc::new(SessionStrategy::new(Arc::clone(&client), options, &table))
            }
        };
        let admin = Arc::new(SqlAdmin::new(&client, &strategy, options, &table));
        let grace = Arc::clone(&admin.grace);
        let gatekeeper = Gatekeeper::new(Arc::clone(&client), Arc::clone(&strategy), grace);
        Ok(Self { core, client, strategy, gatekeeper, admin })
    }

    /// Boxed here, because proving a future `Send` inside an `async_trait` method compiles slowly.
    fn close_connections(&self) -> BoxFuture<'_, Result<()>> {
        let strategy = Arc::clone(&self.strategy);
        let client = Arc::clone(&self.client);
        Box::pin(self.core.run(async move {
            strategy.close();
            client.close();
            client.pool.drain().await;
            // Lets the aborted listener task drop its connection before the process can exit.
            tokio::task::yield_now().await;
            Ok(())
        }))
    }
}

impl fmt::Debug for SqlLock {
    /// Omits addresses, user names and passwords.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SqlLock")
            .field("backend", &self.core.capabilities().name)
            .finish_non_exhaustive()
    }
}

#[async_trait]
impl DistributedLock for SqlLock {
    fn core(&self) -> &Core {
        &self.core
    }

    fn contend(&self, claim: Claim) -> Box<dyn Contender> {
        Gate::new(Arc::clone(&self.gatekeeper), claim).into_contender()
    }

    fn admin(&self) -> Option<Arc<dyn Admin>> {
        Some(Arc::clone(&self.admin).into_admin(&self.core))
    }

    async fn disconnect(&self) {
        // This fails only in a forked child, whose connections belong to its parent.
        let _ = self.close_connections().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_pool_size_is_validated() {
        let server = sqlx::PgPool::connect_lazy("postgres://user@localhost/none").unwrap();
        for (pool, valid) in [(0, false), (1, true), (1000, true), (usize::MAX, false)] {
            let options = SqlOptions { pool, ..SqlOptions::default() };
            let lock = SqlLock::from_postgres_pool(&server, Settings::default(), options);
            assert_eq!(lock.is_ok(), valid, "{pool}: {lock:?}");
        }
    }
}
