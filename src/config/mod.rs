//! Named locks: a TOML file assigns each use case a backend URL and its required capabilities.
//!
//! ```toml
//! # Payments need mutual exclusion even during failures, and fencing tokens.
//! [lock.payments]
//! url = "etcd://e1,e2,e3"
//! require = ["cp", "fenced"]
//!
//! # It is harmless if two servers occasionally warm the same cache.
//! [lock.cache]
//! url = "redis://cache"
//! ```
//!
//! `url` is any URL that [`connect`](crate::connect()) accepts. `require` lists capabilities by
//! [name](crate::Capability::name). `migrate_from` is the URL of the old store during a
//! [migration](crate::migration). Environment variables override the file:
//!
//! | Variable | Overrides |
//! | --- | --- |
//! | `LOCKKIT_LOCK_PAYMENTS_URL` | `url`, which the file may then omit. Use it for URLs with passwords |
//! | `LOCKKIT_LOCK_PAYMENTS_REQUIRE` | `require`, as a list such as `cp,fenced`, or `none` |
//! | `LOCKKIT_LOCK_PAYMENTS_MIGRATE_FROM` | `migrate_from`, as a URL or `none` |
//! | `LOCKKIT_CONFIG` | The path `lockkit.toml`, for [`Config::load`] |
//!
//! Variable names contain the lock's name in upper case, with `-` replaced by `_`. A variable that
//! matches no lock in the file is an error. So is an empty `_URL` or `_MIGRATE_FROM` variable,
//! because falling back to the file would select a different store. An empty `_REQUIRE` variable is
//! ignored.
//!
//! The file is limited to 4 MiB. A relative SQLite path is resolved against the working directory, not
//! the file's directory, and causes a [warning](lockkit_core::Core::warnings).
//!
//! ```
//! # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
//! use lockkit::{LockExt, config::Config};
//!
//! let text = r#"
//!     [lock.payments]
//!     url = "memory:"
//!     require = ["cp", "fenced"]
//! "#;
//! let config = Config::parse(text, [])?; // Config::load()? reads `lockkit.toml`
//! config.check()?; // validates every lock without connecting
//! let payments = config.connect("payments").await?;
//! payments.acquire("payment:lock:1001").await?.release().await
//! # }).unwrap();
//! ```
//!
//! # Connections
//! The clients of one [`Config`] and its clones share their connections if they have the same URL. Each
//! keeps its own owners and events, and closing one leaves the others working. They all report the
//! warnings about the store.
//!
//! A client has connections of its own if its locks are [connections](crate::LeaseKind::Connection), or if
//! it is given a [credentials provider](lockkit_core::Core::set_credentials_provider) before its first
//! request. Those that require `failover-safe` share only with each other. To change either in your code, use
//! [`NamedLock::open`]. After `connect`, the change applies to the shared connections.

mod environment;
mod file;
mod named;
mod relative_path;
mod sharing;
pub(crate) mod text_file;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use lockkit_core::support::MAX_FILE_MIB;
use lockkit_core::url::redact_input;
use lockkit_core::{DistributedLock, Error, Result};

#[cfg(all(feature = "cli", unix))]
pub(crate) use environment::parse_requirements;
pub use named::NamedLock;
pub use relative_path::depends_on_working_directory;

/// The named locks of a configuration file.
#[derive(Debug, Clone)]
pub struct Config {
    locks: BTreeMap<String, NamedLock>,
}

impl Config {
    /// The default path for [`load`](Self::load).
    pub const FILE: &str = "lockkit.toml";

    /// Reads the file at `LOCKKIT_CONFIG` (default: `lockkit.toml` in the working directory) and
    /// applies environment overrides. An empty `LOCKKIT_CONFIG` is ignored with a warning on each
    /// client.
    ///
    /// ```no_run
    /// # async fn example() -> lockkit::Result<()> {
    /// use lockkit::config::Config;
    ///
    /// let payments = Config::load()?.connect("payments").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`Config::read`].
    pub fn load() -> Result<Self> {
        let Some(path) = std::env::var_os("LOCKKIT_CONFIG") else { return Self::read(Self::FILE) };
        if !path.is_empty() {
            return Self::read(path);
        }
        let mut config = Self::read(Self::FILE)?;
        for lock in config.locks.values_mut() {
            lock.add_warning(
                "`LOCKKIT_CONFIG` is empty; using `lockkit.toml` in the working directory",
            );
        }
        Ok(config)
    }

    /// Reads the file at `path`, in UTF-8 or in UTF-16 with a byte order mark, and applies
    /// environment overrides.
    ///
    /// # Errors
    /// [`Error::Configuration`] if the file cannot be read or [parsed](Config::parse). The message
    /// includes the path.
    pub fn read(path: impl AsRef<Path>) -> Result<Self> {
        Self::read_with(path, [])
    }

    /// Like [`read`](Self::read), but uses `variables` as defaults for unset environment variables.
    ///
    /// # Errors
    /// See [`Config::read`].
    pub fn read_with(
        path: impl AsRef<Path>,
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self> {
        let name = redact_input(&path.as_ref().to_string_lossy()).into_owned();
        let text = text_file::read(path.as_ref(), MAX_FILE_MIB)
            .map_err(|e| Error::configuration("cannot be read").with_source(e).context(&name))?;
        // Later entries win, so the process environment overrides `variables`.
        let variables = variables.into_iter().chain(environment::process_overrides()?);
        Self::parse(&text, variables).map_err(|error| error.context(&name))
    }

    /// Parses TOML `text` and applies overrides from `variables`, ignoring the process environment.
    ///
    /// # Errors
    /// [`Error::Configuration`], naming the invalid line or variable and the expected form.
    /// Messages never contain any part of a URL.
    pub fn parse(
        text: &str,
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self> {
        let entries = file::read(text)?;
        let locks = environment::apply(entries, variables)?;
        Ok(Self { locks: locks.into_iter().map(|lock| (lock.name().to_owned(), lock)).collect() })
    }

    /// Returns all locks, sorted by name.
    pub fn locks(&self) -> impl Iterator<Item = &NamedLock> {
        self.locks.values()
    }

    /// Returns the lock called `name`.
    ///
    /// # Errors
    /// [`Error::Configuration`], listing the configured names, if there is no such lock.
    pub fn lock(&self, name: &str) -> Result<&NamedLock> {
        self.locks.get(name).ok_or_else(|| {
            let known: Vec<_> = self.locks.keys().map(|name| format!("`{name}`")).collect();
            let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
            Error::configuration(format!(
                "there is no lock `{}`; configured locks: {known}",
                redact_input(name).escape_debug()
            ))
        })
    }

    /// Validates every lock's URL and requirements without connecting. Call it at start-up.
    ///
    /// The `failover-safe` requirement (held locks survive a failover) depends on a database's
    /// replication settings, which are checked later, when a client connects.
    ///
    /// # Errors
    /// The first error returned by [`NamedLock::open`].
    pub fn check(&self) -> Result<()> {
        self.locks().try_for_each(|lock| lock.open().map(drop))
    }

    /// Connects to the backend of the lock called `name`.
    ///
    /// # Errors
    /// [`Error::Configuration`] if there is no such lock, or any error of [`NamedLock::connect`].
    ///
    /// # Cancel safety
    /// Cancel-safe.
    pub async fn connect(&self, name: &str) -> Result<Arc<dyn DistributedLock>> {
        self.lock(name)?.connect().await
    }
}
