//! TLS with rustls: certificates, verification and the crypto provider.
//!
//! Read the [`TlsFiles`] from the URL, create one [`Tls`] per client, and call [`Tls::get`] for each
//! new connection, so that rotated certificates take effect.

mod config;
mod provider;
mod unverified;

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::ClientConfig;

pub use self::config::{check_certificate_version, client_config};
pub use self::provider::{install_provider, provider};
use crate::api::Core;
use crate::backend::url::{TlsCache, TlsFiles, TlsPem};
use crate::backend::{BackendError, Outcome};
use crate::types::Result;
use crate::util::Mutex;

/// How long a configuration is reused while its files are unchanged. Building one may read the
/// system's root certificates, which is slow, but those can change too.
const MAX_AGE: Duration = Duration::from_secs(60);

const USES_PREVIOUS: &str = "the TLS files are malformed or the key does not match the \
                             certificate, so a new connection uses the previous certificates";

/// The TLS settings of one client.
///
/// The files are read again for each new connection. While one is missing, malformed or only half
/// of a key pair has been replaced, the last valid contents stay in use, so that a holder can
/// still reconnect and renew.
#[derive(Debug)]
pub struct Tls(TlsCache<Result<Arc<Validated>, BackendError<()>>>);

/// One valid version of a client's certificates.
pub struct Validated {
    /// For a backend that performs the handshake itself.
    pub config: Arc<ClientConfig>,
    /// The contents of the files, for a driver that performs the handshake.
    pub pem: TlsPem,
    created: Instant,
}

impl Tls {
    /// Reads the files, blocking the calling thread. Unless `verify` is set, any server is
    /// accepted. `core` receives a warning when invalid files are ignored.
    ///
    /// # Errors
    /// [`Error::Configuration`](crate::Error::Configuration) if there is no crypto [`provider`] or
    /// a file cannot be read.
    pub fn new(files: TlsFiles, verify: bool, core: &Core) -> Result<Self> {
        // Seed the random number generator now. Seeding can take 100 ms, which is longer than a
        // short TTL allows for a handshake.
        let _ = provider()?.secure_random.fill(&mut [0]);
        let last_valid = Mutex::new(None);
        let core = core.clone();
        let validate = move |pem| {
            let previous: Option<Arc<Validated>> = last_valid.lock().clone();
            let is_current = |p: &&Arc<Validated>| p.pem == pem && p.created.elapsed() < MAX_AGE;
            if let Some(current) = previous.as_ref().filter(is_current) {
                return Ok(Arc::clone(current));
            }
            match client_config(&pem, verify).map(Arc::new) {
                Ok(config) => {
                    let validated = Arc::new(Validated { config, pem, created: Instant::now() });
                    *last_valid.lock() = Some(Arc::clone(&validated));
                    Ok(validated)
                }
                Err(error) => previous
                    .inspect(|_| core.warn(USES_PREVIOUS))
                    .ok_or_else(|| BackendError::from_error(&error, Outcome::Rejected)),
            }
        };
        TlsCache::new(files, validate).map(Self)
    }

    /// Returns the certificates for a new connection. Waits as long as [`TlsCache::get`].
    ///
    /// # Errors
    /// A configuration error if the files have never been valid.
    ///
    /// # Cancel safety
    /// Cancel-safe.
    pub async fn get<C>(
        &self,
        connect_timeout: Duration,
    ) -> Result<Arc<Validated>, BackendError<C>> {
        let validated = self.0.get(connect_timeout).await;
        validated.map_err(|error| BackendError::configuration(error.message()))
    }
}

impl fmt::Debug for Validated {
    /// Omits the contents, which include the private key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Validated").finish_non_exhaustive()
    }
}
