//! TLS handshakes.
//!
//! The `redis` crate's handshake is avoided because it installs a process-wide crypto provider. It
//! would also delay renewals by reading the system root certificates on the background runtime.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::url::{Address, TlsCache, TlsFiles, TlsPem};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::error::{BackendError, driver_error};

/// The TLS configuration of one client.
#[derive(Debug)]
pub(crate) struct Tls(TlsCache<Result<Arc<ClientConfig>, BackendError>>);

impl Tls {
    /// Reads the TLS files and, unless `tls_ca` is set, the system root certificates. Blocks the
    /// calling thread.
    pub(crate) fn new(files: TlsFiles) -> lockkit_core::Result<Self> {
        let mut system_roots = RootCertStore::empty();
        if files.ca.is_none() {
            system_roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        // Seed the random number generator now. Seeding can take 100 ms, which is longer than a
        // short TTL allows for a handshake.
        let _ = provider().secure_random.fill(&mut [0]);
        TlsCache::new(files, move |pem| config(pem, system_roots.clone()).map(Arc::new)).map(Self)
    }

    /// Performs the handshake and verifies that the certificate belongs to `address`.
    pub(crate) async fn connect(
        &self,
        address: &Address,
        stream: TcpStream,
        connect_timeout: Duration,
    ) -> Result<TlsStream<TcpStream>, BackendError> {
        let config = self.0.get(connect_timeout).await?;
        let name = ServerName::try_from(address.host.clone()).map_err(|_| {
            BackendError::configuration(format!("{address} is not a valid TLS server name"))
        })?;
        let handshake = TlsConnector::from(config).connect(name, stream);
        handshake.await.map_err(|error| driver_error(address, error.into()))
    }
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

fn config(pem: TlsPem, mut roots: RootCertStore) -> Result<ClientConfig, BackendError> {
    if let Some(ca) = &pem.ca {
        for certificate in certificates(ca)? {
            roots.add(certificate).map_err(malformed)?;
        }
    } else if roots.is_empty() {
        return Err(BackendError::configuration(
            "no system root certificates were found; set `tls_ca` in the URL",
        ));
    }
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| {
            BackendError::configuration(format!(
                "cannot configure TLS: unusable crypto provider: {error}"
            ))
        })?
        .with_root_certificates(roots);
    let Some((cert, key)) = pem.client else { return Ok(builder.with_no_client_auth()) };
    let key = PrivateKeyDer::from_pem_slice(&key).map_err(malformed)?;
    builder.with_client_auth_cert(certificates(&cert)?, key).map_err(malformed)
}

fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, BackendError> {
    CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>().map_err(malformed)
}

/// Discards the parser's error, which may quote the private key.
fn malformed<E>(_: E) -> BackendError {
    BackendError::configuration(TlsFiles::MALFORMED)
}
