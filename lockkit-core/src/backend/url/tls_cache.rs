//! Reloads TLS files without blocking the caller.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::backend::url::{TlsFiles, TlsPem};
use crate::types::Result;
use crate::util::Mutex;

/// The longest that a new connection waits for the file system.
const RELOAD_TIMEOUT: Duration = Duration::from_millis(50);

/// A driver's TLS configuration, rebuilt from its files for each new connection.
///
/// Rotated certificates take effect without a restart. If a file is unreadable or unresponsive, the
/// previous configuration is used, so that a holder can still reconnect and renew.
pub struct TlsCache<T>(Arc<Shared<T>>);

struct Shared<T> {
    files: TlsFiles,
    build: Box<dyn Fn(TlsPem) -> T + Send + Sync>,
    latest: Mutex<T>,
    /// The channel closes when the reload ends. Callers share a reload, so a hung file system
    /// blocks only one thread.
    reload: Mutex<Option<watch::Receiver<()>>>,
}

impl<T: Clone + Send + 'static> TlsCache<T> {
    /// Reads the files and builds the first configuration, blocking the calling thread. Later calls
    /// of `build` run on a separate thread, so it may read more files.
    ///
    /// # Errors
    /// [`Error::Configuration`](crate::Error::Configuration) if a file cannot be read.
    pub fn new(
        files: TlsFiles,
        build: impl Fn(TlsPem) -> T + Send + Sync + 'static,
    ) -> Result<Self> {
        let latest = Mutex::new(build(files.load()?));
        Ok(Self(Arc::new(Shared {
            files,
            build: Box::new(build),
            latest,
            reload: Mutex::default(),
        })))
    }

    /// Returns the configuration for a new connection. Waits for a reload for at most 50 ms, and at
    /// most a quarter of `connect_timeout`.
    ///
    /// # Cancel safety
    /// Cancel-safe. The reload continues in the background.
    pub async fn get(&self, connect_timeout: Duration) -> T {
        let mut reload = self.reload();
        let _ =
            tokio::time::timeout(RELOAD_TIMEOUT.min(connect_timeout / 4), reload.changed()).await;
        self.0.latest.lock().clone()
    }

    fn reload(&self) -> watch::Receiver<()> {
        let mut reload = self.0.reload.lock();
        if let Some(running) = reload.as_ref().filter(|reload| reload.has_changed().is_ok()) {
            return running.clone();
        }
        let (running, ended) = watch::channel(());
        let shared = Arc::clone(&self.0);
        // Not `spawn_blocking`: a hung read would prevent the caller's runtime from shutting down.
        // If the thread cannot start, the previous configuration stays in use.
        let _ = std::thread::Builder::new().name("lockkit-tls".to_owned()).spawn(move || {
            if let Ok(config) = shared.files.load().map(&shared.build) {
                *shared.latest.lock() = config;
            }
            drop(running);
        });
        reload.insert(ended).clone()
    }
}

impl<T> fmt::Debug for TlsCache<T> {
    /// Omits the configuration, which holds the private key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsCache").field("files", &self.0.files).finish_non_exhaustive()
    }
}
