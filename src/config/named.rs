//! A single configured lock.

use std::fmt;
use std::sync::Arc;

use lockkit_core::{DistributedLock, Require, Result};

use super::depends_on_working_directory;
use super::sharing::Backends;

const RELATIVE_PATH: &str = "the path in the URL is relative, so processes in different working \
                             directories can hold the same key at the same time; use an absolute path";

/// The URL and requirements of one lock, after environment overrides.
#[derive(Clone)]
pub struct NamedLock {
    name: String,
    url: String,
    require: Require,
    warnings: Vec<&'static str>,
    backends: Backends,
}

impl NamedLock {
    pub(super) fn new(name: String, url: &str, require: Require, backends: Backends) -> Self {
        Self { name, url: url.trim().to_owned(), require, warnings: Vec::new(), backends }
    }

    /// Makes the lock a [migration](crate::migration) from the URL `old`, as `migrate_from` does.
    #[must_use]
    pub fn migrating_from(self, old: &str) -> Self {
        Self { url: crate::migration::url::join(old, &self.url), ..self }
    }

    /// Replaces the URL with another one for the same store.
    #[cfg(all(feature = "cli", unix))]
    pub(crate) fn with_url(self, url: String) -> Self {
        Self { url, ..self }
    }

    /// Adds a warning that every client of this lock reports.
    pub(super) fn add_warning(&mut self, warning: &'static str) {
        self.warnings.push(warning);
    }

    /// Returns the `NAME` in `[lock.NAME]`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the backend URL, or `migrate:OLD|NEW` with `migrate_from`. It may contain a password,
    /// so do not log it.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns the required capabilities.
    pub fn require(&self) -> &Require {
        &self.require
    }

    /// Creates a client and checks the requirements, without connecting. The client's
    /// [name](lockkit_core::Core::name) is set to the lock's name, and it may
    /// [share its connections](crate::config#connections).
    ///
    /// # Errors
    /// [`Error::Unsupported`](crate::Error::Unsupported), listing every unmet requirement, or any
    /// error of [`open`](crate::open). The message includes the lock's name.
    pub fn open(&self) -> Result<Arc<dyn DistributedLock>> {
        Ok(self.introduce(self.backends.client(&self.url, self.open_backend()?)))
    }

    /// Like [`open`](Self::open), for a client that stands for another process.
    #[cfg(all(feature = "cli", unix))]
    pub(crate) fn open_unshared(&self) -> Result<Arc<dyn DistributedLock>> {
        Ok(self.introduce(self.open_backend()?))
    }

    fn open_backend(&self) -> Result<Arc<dyn DistributedLock>> {
        let opened = crate::connect::open(&self.url).and_then(|lock| {
            self.require.enforce(lock.core())?;
            Ok(lock)
        });
        opened.map_err(|error| error.context(&self.message_prefix()))
    }

    /// Gives a new client the name and the warnings of this lock.
    fn introduce(&self, lock: Arc<dyn DistributedLock>) -> Arc<dyn DistributedLock> {
        lock.core().set_name(&self.name);
        let relative = depends_on_working_directory(&self.url).then_some(&RELATIVE_PATH);
        for warning in relative.into_iter().chain(&self.warnings) {
            lock.core().warn(format!("{}: {warning}", self.message_prefix()));
        }
        lock
    }

    /// Like [`open`](Self::open), but also pings the backend.
    ///
    /// # Errors
    /// Any error of [`open`](Self::open) or [`connect`](crate::connect()). The message includes the
    /// lock's name.
    ///
    /// # Cancel safety
    /// Cancel-safe.
    pub async fn connect(&self) -> Result<Arc<dyn DistributedLock>> {
        let checked = crate::connect::checked(self.open()?).await;
        checked.map_err(|error| error.context(&self.message_prefix()))
    }

    fn message_prefix(&self) -> String {
        format!("the lock `{}`", self.name)
    }
}

impl fmt::Debug for NamedLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NamedLock")
            .field("name", &self.name)
            .field("require", &self.require)
            .finish_non_exhaustive()
    }
}
