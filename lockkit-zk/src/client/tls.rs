//! TLS options of the driver, which trusts only `tls_ca` and verifies host names.

use lockkit_core::Error;
use lockkit_core::url::{Address, TlsFiles, TlsPem};
use rustls::pki_types::ServerName;
use zookeeper_client::TlsOptions;

/// Removes the servers whose host cannot appear in a certificate, because the driver panics when it
/// connects to one. Returns a warning for each, or an error if no server remains.
pub(crate) fn remove_invalid_hosts(servers: &mut Vec<Address>) -> Result<Vec<String>, Error> {
    let invalid = servers.extract_if(.., |server| ServerName::try_from(&*server.host).is_err());
    let warnings: Vec<_> = invalid
        .map(|server| format!("cannot use {server}: its host is not a valid TLS server name"))
        .collect();
    if servers.is_empty() { Err(Error::configuration(warnings.join("; "))) } else { Ok(warnings) }
}

/// Reads the TLS files on a blocking thread.
pub(crate) async fn options(files: &TlsFiles) -> Result<TlsOptions, Error> {
    // The driver accepts neither a rustls crypto provider nor a `ClientConfig`. Without a
    // process-wide provider, it installs aws-lc-rs itself, or panics if two providers are compiled
    // in. This call does not replace a provider that is already installed.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let files = files.clone();
    let read = tokio::task::spawn_blocking(move || files.load());
    let TlsPem { ca, client } =
        read.await.map_err(|_| Error::unavailable("the TLS files could not be read"))??;
    parse(ca, client).ok_or_else(|| Error::configuration(TlsFiles::MALFORMED))
}

fn parse(ca: Option<Vec<u8>>, client: Option<(Vec<u8>, Vec<u8>)>) -> Option<TlsOptions> {
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).ok();
    let options = TlsOptions::new().with_pem_ca(&text(ca?)?).ok()?;
    match client {
        Some((cert, key)) => options.with_pem_identity(&text(cert)?, &text(key)?).ok(),
        None => Some(options),
    }
}
