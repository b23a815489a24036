//! A configured server, and the options for connecting to it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use lockkit_core::support::{Mutex, Outcome, redact_path};
use lockkit_core::url::Login;
use lockkit_core::{Core, Result};
use sqlx::mysql::MySqlConnectOptions;
use sqlx::postgres::PgConnectOptions;

use super::passfile::Passfile;
use crate::server::config::{Config, DriverOptions};
use crate::server::driver::tls::files::CertificateFiles;
use crate::server::driver::{mysql, postgres, tls};
use crate::server::error::SqlError;
use crate::server::format::dialect::Dialect;

const POOL_MOVED: &str = "the application's pool now connects to another server or database, and \
                          the client follows it; unless that is a failover, two \
                          clients can hold the same key";

/// A server that may be the primary.
#[derive(Clone)]
pub(crate) struct Candidate {
    /// The configured address, for messages.
    pub(crate) name: Arc<str>,
    source: Arc<Source>,
}

enum Source {
    Url { prepared: Arc<Prepared>, login: Login, passfile: Option<Arc<Passfile>> },
    Pool { pool: ApplicationPool, latest: Mutex<(PoolOptions, Arc<Prepared>)> },
}

/// An application's pool. lockkit uses only its connect options.
pub(crate) enum ApplicationPool {
    Postgres(sqlx::PgPool),
    MySql(sqlx::MySqlPool),
}

/// A pool's connect options. The pool allocates new ones for each change.
#[derive(Clone)]
enum PoolOptions {
    Postgres(Arc<PgConnectOptions>),
    MySql(Arc<MySqlConnectOptions>),
}

/// Driver options to which the TLS rules have been applied.
struct Prepared {
    /// The address, for messages. The allocation identifies the database: a pool that moves to
    /// another one gets a new allocation, even if the text is the same.
    target: Arc<str>,
    options: DriverOptions,
    files: Option<CertificateFiles>,
}

impl Prepared {
    /// Accesses the file system, so it must not run on the background runtime.
    fn new(target: Arc<str>, options: DriverOptions, insecure: bool, core: &Core) -> Arc<Self> {
        let options = tls::enforce(options, insecure, core);
        Arc::new(Self { target, files: CertificateFiles::of(&options, core), options })
    }
}

impl Candidate {
    /// The servers of a URL, in the order given. Accesses the file system.
    pub(crate) fn all(config: &Config, core: &Core) -> Result<Vec<Self>> {
        let connect = &config.connect;
        let passfile = match connect.passfiles.as_slice() {
            [] => None,
            paths => Some(Arc::new(Passfile::new(paths.to_vec(), core)?)),
        };
        let candidates = config.endpoints.iter().map(|endpoint| {
            let options = match config.dialect {
                Dialect::Postgres => {
                    DriverOptions::Postgres(Box::new(postgres::options(connect, endpoint)?))
                }
                Dialect::MySql => DriverOptions::MySql(Box::new(mysql::options(connect, endpoint))),
            };
            let name: Arc<str> = endpoint.to_string().into();
            let source = Source::Url {
                prepared: Prepared::new(Arc::clone(&name), options, connect.tls.insecure, core),
                login: connect.login.clone(),
                passfile: passfile.clone(),
            };
            Ok(Self { name, source: Arc::new(source) })
        });
        candidates.collect()
    }

    /// The server of an application's pool. Accesses the file system.
    pub(crate) fn from_pool(pool: ApplicationPool, core: &Core) -> Self {
        let options = pool.options();
        let name: Arc<str> = options.address().into();
        let prepared = options.prepare(Arc::clone(&name), core);
        let latest = Mutex::new((options, prepared));
        Self { name, source: Arc::new(Source::Pool { pool, latest }) }
    }

    /// Whether the application's pool has moved to another database since a connection to `target`
    /// was opened.
    pub(crate) fn has_moved_from(&self, target: &Arc<str>) -> bool {
        matches!(&*self.source, Source::Pool { latest, .. }
            if !Arc::ptr_eq(&latest.lock().1.target, target))
    }

    /// The current address and driver options, for one new connection.
    ///
    /// `timeout` limits the wait for the credentials. A source that does not respond in time is
    /// replaced by its previous value, so the handshake needs a timeout of its own.
    pub(crate) async fn options(
        &self,
        core: &Core,
        timeout: Duration,
    ) -> Result<(Arc<str>, DriverOptions), SqlError> {
        let (prepared, login, passfile) = match &*self.source {
            Source::Url { prepared, login, passfile } => {
                (Arc::clone(prepared), login.clone(), passfile.as_deref())
            }
            Source::Pool { pool, latest } => {
                (pool.refresh(latest, core, timeout / 4).await, Login::default(), None)
            }
        };
        tls::ensure_provider(&prepared.options)
            .map_err(|error| SqlError::from_error(&error, Outcome::Rejected))?;
        let credentials = core.credentials(&login, timeout).await;
        let credentials =
            credentials.map_err(|error| SqlError::from_error(&error, Outcome::NotSent))?;
        let mut options = prepared.options.clone();
        if let Some(files) = &prepared.files {
            options = files.apply(options, timeout).await;
        }
        let options = match options {
            DriverOptions::Postgres(mut options) => {
                if let Some(username) = credentials.username() {
                    *options = options.username(username);
                }
                let password = match (credentials.password(), passfile) {
                    (None, Some(passfile)) => passfile.password(&options, timeout).await,
                    (password, _) => password.map(str::to_owned),
                };
                if let Some(password) = password {
                    *options = options.password(&password);
                }
                DriverOptions::Postgres(options)
            }
            DriverOptions::MySql(mut options) => {
                if let Some(username) = credentials.username() {
                    *options = options.username(username);
                }
                if let Some(password) = credentials.password() {
                    *options = options.password(password);
                }
                DriverOptions::MySql(options)
            }
        };
        Ok((Arc::clone(&prepared.target), options))
    }
}

impl fmt::Debug for Candidate {
    /// Omits the options, which contain the password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Candidate").field(&self.name).finish()
    }
}

impl ApplicationPool {
    fn options(&self) -> PoolOptions {
        match self {
            Self::Postgres(pool) => PoolOptions::Postgres(pool.connect_options()),
            Self::MySql(pool) => PoolOptions::MySql(pool.connect_options()),
        }
    }

    /// Returns the pool's current options, or the `latest` ones if the file system does not respond
    /// within `timeout`.
    async fn refresh(
        &self,
        latest: &Mutex<(PoolOptions, Arc<Prepared>)>,
        core: &Core,
        timeout: Duration,
    ) -> Arc<Prepared> {
        let (previous, prepared) = latest.lock().clone();
        let current = self.options();
        if current.is_same(&previous) {
            return prepared;
        }
        let target = if current.location() == previous.location() {
            Arc::clone(&prepared.target)
        } else {
            core.warn(POOL_MOVED);
            current.address().into()
        };
        let options = current.clone();
        let core = core.clone();
        let prepare = tokio::task::spawn_blocking(move || options.prepare(target, &core));
        let Ok(Ok(prepared)) = tokio::time::timeout(timeout, prepare).await else {
            return prepared;
        };
        let mut latest = latest.lock();
        // Concurrent connections must agree on one allocation of the target.
        if !latest.0.is_same(&current) {
            *latest = (current, prepared);
        }
        Arc::clone(&latest.1)
    }
}

impl PoolOptions {
    fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Postgres(a), Self::Postgres(b)) => Arc::ptr_eq(a, b),
            (Self::MySql(a), Self::MySql(b)) => Arc::ptr_eq(a, b),
            _ => false,
        }
    }

    fn address(&self) -> String {
        let (socket, host, port) = match self {
            Self::Postgres(one) => (one.get_socket(), one.get_host(), one.get_port()),
            Self::MySql(one) => (one.get_socket(), one.get_host(), one.get_port()),
        };
        socket.map_or_else(|| format!("{host}:{port}"), |path| redact_path(path))
    }

    /// The address, database and search path, which together select the lock table.
    fn location(&self) -> (String, Option<&str>, Option<&str>) {
        let (database, session) = match self {
            Self::Postgres(options) => (options.get_database(), options.get_options()),
            Self::MySql(options) => (options.get_database(), None),
        };
        (self.address(), database, session.filter(|session| session.contains("search_path")))
    }

    fn prepare(&self, target: Arc<str>, core: &Core) -> Arc<Prepared> {
        let options = match self {
            Self::Postgres(options) => DriverOptions::Postgres(Box::new((**options).clone())),
            // lockkit's statements count the rows that match, not those that change.
            Self::MySql(options) => {
                DriverOptions::MySql(Box::new((**options).clone().found_rows(true)))
            }
        };
        Prepared::new(target, options, false, core)
    }
}
