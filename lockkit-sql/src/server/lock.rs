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
