//! Reloads the certificate files for each new connection.
//!
//! The driver can do that itself, but then a holder could not reconnect while a file is missing or
//! only half of a key pair has been replaced.

use std::path::PathBuf;
use std::time::Duration;

use lockkit_core::Core;
use lockkit_core::support::Mutex;
use lockkit_core::url::{TlsCache, TlsFiles, TlsPem};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use sqlx::ConnectOptions;
use sqlx::mysql::MySqlSslMode;
use sqlx::postgres::PgSslMode;

use super::{Input, handshake};
use crate::server::config::DriverOptions;

const UNUSABLE: &str = "the TLS files are malformed or the key does not match the certificate, so \
                        a new connection uses their previous contents";

/// The last usable contents of the files that a driver's options name.
pub(crate) struct CertificateFiles(TlsCache<Option<TlsPem>>);

impl CertificateFiles {
    /// Blocks while it reads the files. Returns `None` if `options` use none or one is unreadable,
    /// which leaves them to the driver.
    pub(crate) fn of(options: &DriverOptions, core: &Core) -> Option<Self> {
        let files = match options {
            DriverOptions::Postgres(options) => {
                if matches!(options.get_ssl_mode(), PgSslMode::Disable | PgSslMode::Allow) {
                    return None;
                }
                let verifies = handshake::postgres_verifies(options);
                let options = options.clone().username("user").host("host");
                paths(&options, verifies, ["sslrootcert", "sslcert", "sslkey"])
            }
            DriverOptions::MySql(options) => {
                if matches!(options.get_ssl_mode(), MySqlSslMode::Disabled) {
                    return None;
                }
                let verifies = handshake::mysql_verifies(options);
                let options = options.clone().username("user").host("host");
                paths(&options, verifies, ["ssl-ca", "ssl-cert", "ssl-key"])
            }
        };
        if files == TlsFiles::default() {
            return None;
        }
        let (last, core) = (Mutex::new(None), core.clone());
        let keep_usable = move |pem: TlsPem| {
            let mut last = last.lock();
            if last.as_ref() == Some(&pem) || is_usable(&pem) {
                *last = Some(pem);
            } else if last.is_some() {
                core.warn(UNUSABLE);
            }
            last.clone()
        };
        TlsCache::new(files, keep_usable).ok().map(Self)
    }

    /// Replaces the paths in `options` with the files' contents. Files that have never been usable
    /// remain paths, because the driver's error would quote the contents.
    pub(crate) async fn apply(&self, options: DriverOptions, timeout: Duration) -> DriverOptions {
        let Some(TlsPem { ca, client }) = self.0.get(timeout).await else { return options };
        match options {
            DriverOptions::Postgres(mut options) => {
                if let Some(ca) = ca {
                    *options = options.ssl_root_cert_from_pem(ca);
                }
                if let Some((cert, key)) = client {
                    *options = options.ssl_client_cert_from_pem(cert).ssl_client_key_from_pem(key);
                }
                DriverOptions::Postgres(options)
            }
            DriverOptions::MySql(mut options) => {
                if let Some(ca) = ca {
                    *options = options.ssl_ca_from_pem(ca);
                }
                if let Some((cert, key)) = client {
                    *options = options.ssl_client_cert_from_pem(cert).ssl_client_key_from_pem(key);
                }
                DriverOptions::MySql(options)
            }
        }
    }
}

/// `parameters` are the driver's names for the CA, the certificate and the key.
fn paths(options: &impl ConnectOptions, verifies: bool, parameters: [&str; 3]) -> TlsFiles {
    let [ca, cert, key]: [Option<PathBuf>; 3] =
        parameters.map(|parameter| match Input::of(options, parameter)? {
            Input::File(path) => Some(path),
            Input::Inline => None,
        });
    TlsFiles { ca: ca.filter(|_| verifies), client: cert.zip(key) }
}

fn is_usable(pem: &TlsPem) -> bool {
    let certificates = |pem: &[u8]| {
        let all: Vec<_> = CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>().ok()?;
        (!all.is_empty()).then_some(all)
    };
    let pair = |(cert, key): &(Vec<u8>, Vec<u8>)| {
        let (chain, key) = (certificates(cert)?, PrivateKeyDer::from_pem_slice(key).ok()?);
        CertifiedKey::from_der(chain, key, &rustls::crypto::aws_lc_rs::default_provider()).ok()
    };
    pem.ca.as_deref().is_none_or(|ca| certificates(ca).is_some())
        && pem.client.as_ref().is_none_or(|client| pair(client).is_some())
}
