//! TLS handshakes.
//!
//! The `redis` crate's handshake is avoided because it installs a process-wide crypto provider. It
//! would also delay renewals by reading the system root certificates on the background runtime.

mod unverified;

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use lockkit_core::Core;
use lockkit_core::support::Mutex;
use lockkit_core::url::{Address, TlsCache, TlsFiles, TlsPem};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{CertificateError, ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use self::unverified::AnyCertificate;
use crate::error::{BackendError, driver_error};

/// The TLS configuration of one client.
pub(crate) struct Tls {
    cache: TlsCache<Result<Arc<ClientConfig>, BackendError>>,
    /// The last valid configuration, for files that are being replaced.
    last_valid: Arc<Mutex<Option<Arc<ClientConfig>>>>,
}

impl Tls {
    /// Reads the TLS files and, if they are needed, the system root certificates. Blocks the
    /// calling thread.
    pub(crate) fn new(files: TlsFiles, verify: bool) -> lockkit_core::Result<Self> {
        let mut system_roots = RootCertStore::empty();
        if verify && files.ca.is_none() {
            system_roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        // Seed the random number generator now. Seeding can take 100 ms, which is longer than a
        // short TTL allows for a handshake.
        let _ = provider().secure_random.fill(&mut [0]);
        let last_valid = Arc::new(Mutex::new(None));
        let remembered = Arc::clone(&last_valid);
        let cache = TlsCache::new(files, move |pem| {
            let config = Arc::new(config(pem, verify.then(|| system_roots.clone()))?);
            *remembered.lock() = Some(Arc::clone(&config));
            Ok(config)
        })?;
        Ok(Self { cache, last_valid })
    }

    /// Performs the handshake with the current files. The certificate must belong to `address`,
    /// unless verification is off.
    pub(crate) async fn connect(
        &self,
        address: &Address,
        stream: TcpStream,
        connect_timeout: Duration,
        core: &Core,
    ) -> Result<TlsStream<TcpStream>, BackendError> {
        let config = self.cache.get(connect_timeout).await.or_else(|error| {
            let previous = self.last_valid.lock().clone().ok_or(error)?;
            core.warn(
                "the TLS files are malformed or do not match, so a new connection uses the \
                 previous certificates",
            );
            Ok::<_, BackendError>(previous)
        })?;
        let name = ServerName::try_from(address.host.clone()).map_err(|_| {
            BackendError::configuration(format!("{address} is not a valid TLS server name"))
        })?;
        let handshake = TlsConnector::from(config).connect(name, stream);
        handshake.await.map_err(|error| handshake_error(address, error))
    }
}

impl fmt::Debug for Tls {
    /// Omits the configuration, which holds the private key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.cache.fmt(f)
    }
}

/// The error for a server that expects unencrypted connections.
pub(crate) fn not_supported(address: &Address) -> BackendError {
    BackendError::not_sent(format!(
        "{address} does not use TLS on this port; connect to its TLS port, or use `redis://` \
         without `tls=true`"
    ))
}

/// The errors are retryable, because a certificate may be in the middle of being replaced.
fn handshake_error(address: &Address, error: io::Error) -> BackendError {
    let remedy = match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidMessage(_)) => return not_supported(address).with_source(error),
        Some(rustls::Error::InvalidCertificate(cause)) => match cause {
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                "use a host that the certificate names"
            }
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => "renew it",
            // rustls has no variant for this error of its verifier.
            CertificateError::Other(other) if other.to_string().contains("CaUsedAsEndEntity") => {
                "it is marked as a certificate authority; issue a server certificate and set \
                 `tls_ca` to its issuer"
            }
            _ => "set `tls_ca` to the server's certificate authority",
        },
        _ => return driver_error(address, error.into()),
    };
    BackendError::not_sent(format!(
        "the TLS certificate of {address} is not trusted ({remedy}, or skip verification with \
         `tls_insecure=true`)"
    ))
    .with_source(error)
}

/// Installs a process-wide crypto provider before the `redis` crate performs a handshake. Otherwise
/// the handshake would install a provider itself, or panic if two are compiled in.
pub(crate) fn ensure_default_provider() {
    // An error means that a provider is already installed.
    let _ = aws_lc_rs::default_provider().install_default();
}

fn provider() -> Arc<CryptoProvider> {
    CryptoProvider::get_default()
        .cloned()
        .unwrap_or_else(|| Arc::new(aws_lc_rs::default_provider()))
}

/// `system_roots` is `None` if the server's certificate is not verified.
fn config(pem: TlsPem, system_roots: Option<RootCertStore>) -> Result<ClientConfig, BackendError> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| {
            BackendError::configuration(format!(
                "cannot configure TLS: unusable crypto provider: {error}"
            ))
        })?;
    let builder = match system_roots {
        Some(roots) => builder.with_root_certificates(trusted(pem.ca.as_deref(), roots)?),
        None => {
            let verifier = Arc::new(AnyCertificate::new(&provider()));
            builder.dangerous().with_custom_certificate_verifier(verifier)
        }
    };
    let Some((cert, key)) = pem.client else {
        return Ok(builder.with_no_client_auth());
    };
    let key = PrivateKeyDer::from_pem_slice(&key).map_err(malformed)?;
    builder.with_client_auth_cert(certificates(&cert)?, key).map_err(malformed)
}

fn trusted(ca: Option<&[u8]>, mut roots: RootCertStore) -> Result<RootCertStore, BackendError> {
    if let Some(ca) = ca {
        for certificate in certificates(ca)? {
            roots.add(certificate).map_err(malformed)?;
        }
    } else if roots.is_empty() {
        return Err(BackendError::configuration(
            "no system root certificates were found; set `tls_ca` in the URL",
        ));
    }
    Ok(roots)
}

/// Rejects a file without certificates, such as one that is being rewritten in place.
fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, BackendError> {
    let all: Vec<_> =
        CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>().map_err(malformed)?;
    if all.is_empty() { Err(malformed(())) } else { Ok(all) }
}

/// Discards the parser's error, which may quote the private key.
fn malformed<E>(_: E) -> BackendError {
    BackendError::configuration(TlsFiles::MALFORMED)
}
