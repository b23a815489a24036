//! Reloads the certificate files for each new connection.
//!
//! The driver can do that itself, but then a holder could not reconnect while a file is missing or
//! only half of a key pair has been replaced.

use std::path::PathBuf;
use std::time::Duration;

use lockkit_core::Core;
use lockkit_core::support::tls::Tls;
use lockkit_core::url::{TlsFiles, TlsPem};
use sqlx::ConnectOptions;
use sqlx::mysql::MySqlSslMode;
use sqlx::postgres::PgSslMode;

use super::{Input, handshake};
use crate::server::config::DriverOptions;

/// The last valid contents of the files that a driver's options name.
pub(crate) struct CertificateFiles(Tls);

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
        // The driver reads the system's roots itself, so only a CA file needs checking here.
        let has_ca = files.ca.is_some();
        Tls::new(files, has_ca, core).ok().map(Self)
    }

    /// Replaces the paths in `options` with the files' contents. Files that have never been valid
    /// remain paths, because the driver's error would quote the contents.
    pub(crate) async fn apply(&self, options: DriverOptions, timeout: Duration) -> DriverOptions {
        let Ok(validated) = self.0.get::<()>(timeout).await else { return options };
        let TlsPem { ca, client } = validated.pem.clone();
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
    TlsFiles { ca: if verifies { ca } else { None }, client: cert.zip(key) }
}
