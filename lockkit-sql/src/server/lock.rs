//! The public client for PostgreSQL, MySQL and MariaDB.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use lockkit_core::support::check_watermark;
use lockkit_core::url::{ConnectUrl, TlsFiles};
use lockkit_core::{
    Bare, Claim, Contender, Core, Cursor, DistributedLock, Error, Holder, Key, Page, Result,
    Server, Settings, Which,
};

use crate::common::strategy::Strategy;
use crate::common::table::TableName;
use crate::common::watermark::list_names;
use crate::server::admin::Admin;
use crate::server::baseline::Baseline;
use crate::server::capabilities::capabilities;
use crate::server::client::candidate::{ApplicationPool, Candidate};
use crate::server::client::connector::Connector;
use crate::server::client::deployment::Usage;
use crate::server::client::{Client, RequestOrder, survey};
use crate::server::config::location::Location;
use crate::server::config::options::{POOL_SIZES, SqlOptions};
use crate::server::config::{self, libpq};
use crate::server::error::response_timeout;
use crate::server::format::dialect::Dialect;
use crate::server::format::schema::create_statements;
use crate::server::strategy::LockStrategy;
use crate::server::strategy::session::SessionStrategy;
use crate::server::strategy::table::TableStrategy;
use crate::server::strategy::version::VersionStrategy;
use crate::server::watermark::Watermarks;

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
    admin: Arc<Admin>,
    baseline: Arc<Baseline>,
    watermarks: Arc<Watermarks>,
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
        let (timeout, settings) = (config.connect.connect_timeout, config.settings.clone());
        Self::new(config.dialect, candidates, timeout, settings, &config.options)
    }

    /// Creates a client for the database of `pool`. It connects on first use.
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
            let (min, max) = (POOL_SIZES.start(), POOL_SIZES.end());
            let text = format!("option `pool` must be from {min} to {max}, not {}", options.pool);
            return Err(Error::configuration(text));
        }
        let strategy = options.strategy;
        let table = TableName::or_default(options.table.as_deref(), strategy)?;
        let schema = options.migrate.then(|| create_statements(dialect, strategy, &table));
        let location = Location::new(dialect, table.clone(), options.schema.as_deref())?;
        let core = Core::new(capabilities(dialect, strategy, options.relaxed), settings);
        core.set_connect_timeout(connect_timeout);
        let connector = Connector::new(
            dialect,
            candidates(&core)?,
            connect_timeout,
            Usage { location, strategy, relaxed: options.relaxed },
            core.clone(),
        );
        let client = Arc::new(Client::new(connector, options.pool, schema));
        let watermarks = Watermarks::new(Arc::clone(&client), core.clone(), options, table.clone());
        Ok(Self {
            core,
            client: Arc::clone(&client),
            admin: Arc::new(Admin::new(Arc::clone(&client), strategy, &table)),
            baseline: Arc::new(Baseline::new(dialect, strategy, &table)),
            watermarks: Arc::new(watermarks),
            strategy: match strategy {
                Strategy::Table => Arc::new(TableStrategy::new(client, &table)),
                Strategy::Version => Arc::new(VersionStrategy::new(client, &table)),
                Strategy::ForUpdate | Strategy::Advisory => {
                    Arc::new(SessionStrategy::new(client, options, &table))
                }
            },
        })
    }

    /// Limits `operation` to `op_timeout`, which `lockkit-core` enforces only for operations on
    /// claims.
    fn bounded<T, F>(&self, operation: F) -> impl Future<Output = Result<T>> + use<T, F>
    where
        F: Future<Output = Result<T>>,
    {
        let (address, timeout) =
            (self.client.connector.address().to_owned(), self.core.op_timeout());
        async move {
            let result = tokio::time::timeout(timeout, operation).await;
            result.map_err(|_| response_timeout(&address, timeout))?
        }
    }

    /// Runs a request that is safe to repeat on the background runtime. `request` receives the
    /// timeout of one attempt.
    async fn run_repeatable<T, F>(&self, request: impl Fn(Duration) -> F) -> Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        self.core.run_with_retry(|| self.bounded(request(self.core.op_timeout()))).await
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
        Arc::clone(&self.strategy).contend(claim)
    }

    async fn ping(&self) -> Result<()> {
        self.run_repeatable(|timeout| {
            let strategy = Arc::clone(&self.strategy);
            async move { strategy.ping(timeout).await }
        })
        .await
    }

    async fn inspect(&self, key: &Key) -> Result<Option<Holder>> {
        let holder = self.run_repeatable(|timeout| {
            let (strategy, key) = (Arc::clone(&self.strategy), key.clone());
            async move { strategy.inspect(&key, timeout).await }
        });
        Ok(holder.await?.map(|holder| self.core.settings().fence_offset.apply_to(holder)))
    }

    async fn list(&self, prefix: &str, from: Option<&Cursor>) -> Result<Page> {
        let capabilities = self.core.capabilities();
        if !capabilities.inspection {
            return Err(Error::unsupported(capabilities.name, "key listing"));
        }
        self.run_repeatable(|timeout| {
            let (admin, prefix, from) = (Arc::clone(&self.admin), prefix.to_owned(), from.cloned());
            async move { admin.list(&prefix, from.as_ref(), timeout).await }
        })
        .await
    }

    async fn servers(&self) -> Result<Vec<Server>> {
        let server = self.run_repeatable(|timeout| {
            let admin = Arc::clone(&self.admin);
            async move { admin.server(timeout).await }
        });
        let mut server = server.await?;
        let (connector, limit) = (Arc::clone(&self.client.connector), self.core.op_timeout());
        let hosts = self.core.run(async move { Ok(survey::run(&connector, limit).await) });
        if let Some(finding) = hosts.await? {
            finding.describe(&mut server);
        }
        let jobs = self.run_repeatable(|timeout| {
            let watermarks = Arc::clone(&self.watermarks);
            async move { watermarks.diagnose(timeout).await }
        });
        let fences = self.run_repeatable(|timeout| {
            let admin = Arc::clone(&self.admin);
            async move { admin.diagnose_fences(timeout).await }
        });
        // These are not warnings, because locks need neither table.
        for (topic, finding) in [("jobs", jobs.await), ("fences", fences.await)] {
            let finding =
                finding.unwrap_or_else(|error| Some(format!("cannot check the table: {error}")));
            server.facts.extend(finding.map(|text| (topic, text)));
        }
        Ok(vec![server])
    }

    fn bare(&self, key: Key) -> Bare {
        let (client, baseline) = (Arc::clone(&self.client), Arc::clone(&self.baseline));
        // Like a claim, the baseline uses a connection on the caller's runtime.
        let (order, timeout) = (RequestOrder::new(), self.core.op_timeout());
        Bare::new(&self.core, async move { baseline.write(&client, &key, &order, timeout).await })
    }

    async fn force_release(&self, key: &Key, which: Which) -> Result<bool> {
        let which = match self.core.settings().fence_offset.remove_from(which) {
            Some(which) => which,
            None if self.core.capabilities().forced_release => return Ok(false),
            // The strategy reports that it is unsupported.
            None => which,
        };
        let (strategy, key, timeout) =
            (Arc::clone(&self.strategy), key.clone(), self.core.op_timeout());
        let release = async move { strategy.force_release(&key, which, timeout).await };
        self.core.run(self.bounded(release)).await
    }

    async fn watermark(&self, name: &Key) -> Result<u64> {
        self.run_repeatable(|timeout| {
            let (watermarks, name) = (Arc::clone(&self.watermarks), name.clone());
            async move { watermarks.read(&name, timeout).await }
        })
        .await
    }

    async fn raise_watermark(&self, name: &Key, value: u64) -> Result<()> {
        let value = check_watermark(value)?;
        self.run_repeatable(|timeout| {
            let (watermarks, name) = (Arc::clone(&self.watermarks), name.clone());
            async move { watermarks.raise(&name, value, timeout).await }
        })
        .await
    }

    async fn remove_watermark(&self, name: &Key) -> Result<bool> {
        self.run_repeatable(|timeout| {
            let (watermarks, name) = (Arc::clone(&self.watermarks), name.clone());
            async move { watermarks.remove(&name, timeout).await }
        })
        .await
    }

    async fn list_watermarks(&self, prefix: &str) -> Result<Vec<Key>> {
        list_names(prefix, |range| {
            self.run_repeatable(move |timeout| {
                let (watermarks, range) = (Arc::clone(&self.watermarks), range.clone());
                async move { watermarks.list(&range, timeout).await }
            })
        })
        .await
    }

    async fn disconnect(&self) {
        let (strategy, client) = (Arc::clone(&self.strategy), Arc::clone(&self.client));
        let close = async move {
            strategy.close();
            client.close();
            Ok(())
        };
        // This fails only in a forked child, whose connections belong to its parent.
        let _ = self.core.run(self.bounded(close)).await;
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
