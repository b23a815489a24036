//! TLS options of the driver, which trusts only `tls_ca` and verifies host names.

use std::sync::OnceLock;
use std::time::Duration;

use lockkit_core::support::tls::{Tls, install_provider};
use lockkit_core::url::{Address, TlsFiles, TlsPem};
use lockkit_core::{Core, Error};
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
    tls: Tls,
    current: OnceLock<TlsDynamicCerts>,
}

impl Certificates {
    /// Blocks while it reads the files.
    pub(super) fn new(files: TlsFiles, core: &Core) -> Result<Self, Error> {
        Ok(Self { tls: Tls::new(files, true, core)?, current: OnceLock::new() })
    }

    /// Passes the last valid contents of the files to the driver.
    pub(super) async fn reload(&self, connect_timeout: Duration) {
        let validated = self.tls.get::<()>(connect_timeout).await;
        if let Some(certs) = validated.ok().and_then(|validated| parse(&validated.pem)) {
            self.current.get_or_init(|| TlsDynamicCerts::new(certs.clone())).update(certs);
        }
    }

    /// Reloads the files, and returns the options for a new session.
    pub(super) async fn options(&self, connect_timeout: Duration) -> Result<TlsOptions, Error> {
        // The driver accepts neither a rustls crypto provider nor a `ClientConfig`.
        install_provider()?;
        self.reload(connect_timeout).await;
        let certs = self.current.get().ok_or_else(|| Error::configuration(TlsFiles::MALFORMED))?;
        Ok(TlsOptions::new().with_certs(certs.clone()))
    }
}

fn parse(TlsPem { ca, client }: &TlsPem) -> Option<TlsCerts> {
    let text = |bytes| str::from_utf8(bytes).ok();
    let mut certs = TlsCerts::builder().with_ca(TlsCa::from_pem(text(ca.as_ref()?)?).ok()?);
    if let Some((cert, key)) = client {
        certs = certs.with_identity(TlsIdentity::from_pem(text(cert)?, text(key)?).ok()?);
    }
    certs.build().ok()
}
