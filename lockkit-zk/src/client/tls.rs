//! TLS options of the driver, which trusts only `tls_ca` and verifies host names.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use lockkit_core::Error;
use lockkit_core::url::{Address, TlsCache, TlsFiles, TlsPem};
use rustls::pki_types::ServerName;
use zookeeper_client::{TlsCa, TlsCerts, TlsDynamicCerts, TlsIdentity, TlsOptions};

/// Removes the servers whose host cannot appear in a certificate, because the driver panics when it
/// connects to one. Returns a warning for each, or an error if no server remains.
pub(crate) fn remove_invalid_hosts(servers: &mut Vec<Address>) -> Result<Vec<String>, Error> {
    let invalid = servers.extract_if(.., |server| ServerName::try_from(&*server.host).is_err());
    let warnings: Vec<_> = invalid
        .map(|server| format!("cannot use {server}: its host is not a valid TLS server name"))
        .collect();
    if servers.is_empty() { Err(Error::configuration(warnings.join("; "))) } else { Ok(warnings) }
}

/// The certificates that all sessions of a client share. The driver reads them each time it
/// connects or reconnects.
#[derive(Debug)]
pub(super) struct Certificates {
    /// Each reload updates `current`, unless the files are malformed.
    files: TlsCache<()>,
    current: Arc<OnceLock<TlsDynamicCerts>>,
}

impl Certificates {
    /// Blocks while it reads the files.
    pub(super) fn new(files: TlsFiles) -> Result<Self, Error> {
        let current = Arc::new(OnceLock::new());
        let shared = Arc::clone(&current);
        let files = TlsCache::new(files, move |pem| {
            if let Some(certs) = parse(pem) {
                shared.get_or_init(|| TlsDynamicCerts::new(certs.clone())).update(certs);
            }
        })?;
        Ok(Self { files, current })
    }

    pub(super) async fn reload(&self, connect_timeout: Duration) {
        self.files.get(connect_timeout).await;
    }

    /// Reloads the files, and returns the options for a new session.
    pub(super) async fn options(&self, connect_timeout: Duration) -> Result<TlsOptions, Error> {
        // The driver accepts neither a rustls crypto provider nor a `ClientConfig`. Without a
        // process-wide provider, it installs aws-lc-rs itself, or panics if two providers are
        // compiled in. This call does not replace a provider that is already installed.
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        self.reload(connect_timeout).await;
        let certs = self.current.get().ok_or_else(|| Error::configuration(TlsFiles::MALFORMED))?;
        Ok(TlsOptions::new().with_certs(certs.clone()))
    }
}

fn parse(TlsPem { ca, client }: TlsPem) -> Option<TlsCerts> {
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).ok();
    let mut certs = TlsCerts::builder().with_ca(TlsCa::from_pem(&text(ca?)?).ok()?);
    if let Some((cert, key)) = client {
        certs = certs.with_identity(TlsIdentity::from_pem(&text(cert)?, &text(key)?).ok()?);
    }
    certs.build().ok()
}
