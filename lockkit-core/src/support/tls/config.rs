//! Validates PEM data and turns it into a rustls configuration.

use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

use super::provider;
use super::unverified::AnyCertificate;
use crate::backend::url::{TlsFiles, TlsPem};
use crate::types::{Error, Result};

const NO_SYSTEM_ROOTS: &str = "no system root certificates were found; set `tls_ca`";

/// Builds a configuration that uses the chosen provider. Unless `verify` is set, it accepts any
/// server. To verify without a CA, it reads the system's root certificates, which blocks.
///
/// # Errors
/// [`Error::Configuration`] if there is no provider or no root certificate, if `pem` is malformed,
/// or if its key does not match its certificate.
pub fn client_config(pem: &TlsPem, verify: bool) -> Result<ClientConfig> {
    let provider = provider()?;
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(|error| {
            Error::configuration(format!("cannot configure TLS: unusable crypto provider: {error}"))
        })?;
    let builder = if verify {
        builder.with_root_certificates(roots(pem.ca.as_deref())?)
    } else {
        let verifier = Arc::new(AnyCertificate::new(&provider));
        builder.dangerous().with_custom_certificate_verifier(verifier)
    };
    let Some((cert, key)) = &pem.client else {
        return Ok(builder.with_no_client_auth());
    };
    check_certificate_version(cert)?;
    let key = PrivateKeyDer::from_pem_slice(key).map_err(malformed)?;
    // This also checks that there is a certificate, and that the key belongs to it.
    builder.with_client_auth_cert(certificates(cert)?, key).map_err(malformed)
}

/// Reports a client certificate of X.509 version 1, which OpenSSL before 3.2 issues if it has no
/// extensions. rustls would report it as malformed.
///
/// # Errors
/// [`Error::Configuration`] if the first certificate in `pem` has that version.
pub fn check_certificate_version(pem: &[u8]) -> Result<()> {
    const INTEGER: u8 = 0x02;
    let Ok(certificate) = CertificateDer::from_pem_slice(pem) else { return Ok(()) };
    // In later versions, a tagged version field precedes the serial number.
    let signed_fields = sequence_contents(&certificate).and_then(sequence_contents);
    if let Some([INTEGER, ..]) = signed_fields {
        return Err(Error::configuration(
            "the client certificate has X.509 version 1, which rustls does not support; reissue it as \
             version 3, for example with the extension `extendedKeyUsage=clientAuth`",
        ));
    }
    Ok(())
}

/// The bytes after the tag and the length of a DER sequence.
fn sequence_contents(der: &[u8]) -> Option<&[u8]> {
    let [0x30, length, rest @ ..] = der else { return None };
    let length_bytes = length.checked_sub(0x80).unwrap_or(0);
    rest.get(usize::from(length_bytes)..)
}

fn roots(ca: Option<&[u8]>) -> Result<RootCertStore> {
    let (candidates, if_empty) = match ca {
        Some(ca) => (certificates(ca)?, TlsFiles::MALFORMED),
        None => (rustls_native_certs::load_native_certs().certs, NO_SYSTEM_ROOTS),
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(candidates);
    if roots.is_empty() { Err(Error::configuration(if_empty)) } else { Ok(roots) }
}

fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>> {
    CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>().map_err(malformed)
}

/// Discards the parser's error, which may quote the private key.
fn malformed<E>(_: E) -> Error {
    Error::configuration(TlsFiles::MALFORMED)
}
