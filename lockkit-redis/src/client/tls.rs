//! TLS handshakes.
//!
//! The `redis` crate's handshake is avoided because it installs a process-wide crypto provider. It
//! would also delay renewals by reading the system root certificates on the background runtime.

use std::io;
use std::time::Duration;

use lockkit_core::support::tls::Tls;
use lockkit_core::url::Address;
use rustls::CertificateError;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::error::{BackendError, driver_error};

/// Performs the handshake with the current certificates. The server's certificate must belong to
/// `address`, unless verification is off.
pub(crate) async fn handshake(
    tls: &Tls,
    address: &Address,
    stream: TcpStream,
    connect_timeout: Duration,
) -> Result<TlsStream<TcpStream>, BackendError> {
    let config = tls.get(connect_timeout).await?.config.clone();
    let name = ServerName::try_from(address.host.clone()).map_err(|_| {
        BackendError::configuration(format!("{address} is not a valid TLS server name"))
    })?;
    let handshake = TlsConnector::from(config).connect(name, stream);
    handshake.await.map_err(|error| handshake_error(address, error))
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
