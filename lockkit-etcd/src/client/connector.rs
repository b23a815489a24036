//! Creates driver clients with the configured credentials, TLS settings and timeouts.

use std::time::Duration;

use etcd_client::{Certificate, Client, ConnectOptions, Identity, TlsOptions};
use lockkit_core::url::{Address, TlsCache, TlsFiles, TlsPem};
use rustls::RootCertStore;

use crate::config::ConnectConfig;
use crate::error::{BackendError, connect_timeout, from_driver};

#[derive(Debug)]
pub(crate) struct Connector {
    config: ConnectConfig,
    tls: Option<TlsCache<Option<TlsOptions>>>,
    timeout: Duration,
}

/// The interval of HTTP/2 pings. etcd disconnects clients that ping more often than every 5 s.
const PING_INTERVAL: Duration = Duration::from_secs(6);
const PING_TIMEOUT: Duration = Duration::from_secs(3);

impl Connector {
    /// Blocks while it reads the TLS files.
    pub(crate) fn new(config: ConnectConfig, timeout: Duration) -> lockkit_core::Result<Self> {
        let tls = config.tls.clone().map(|files| TlsCache::new(files, tls_options)).transpose()?;
        Ok(Self { timeout: config.connect_timeout.unwrap_or(timeout), config, tls })
    }

    pub(crate) fn uses_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Connects on the current runtime. Each client gets a single endpoint, because the driver's
    /// load balancer keeps sending requests to endpoints that are down.
    pub(crate) async fn connect(&self, address: &Address) -> Result<Client, BackendError> {
        let options = self.options().await?;
        let scheme = if self.config.tls.is_some() { "https" } else { "http" };
        let connect = Client::connect([format!("{scheme}://{address}")], Some(options));
        match tokio::time::timeout(self.timeout, connect).await {
            Ok(connected) => connected.map_err(|e| match self.config.tls {
                // The driver connects lazily, so this error comes from parsing the certificates.
                Some(_) if matches!(e, etcd_client::Error::TransportError(_)) => {
                    BackendError::configuration(TlsFiles::MALFORMED)
                }
                _ => from_driver(address, e),
            }),
            Err(_) => Err(connect_timeout(address, self.timeout)),
        }
    }

    async fn options(&self) -> Result<ConnectOptions, BackendError> {
        let mut options = ConnectOptions::new()
            .with_connect_timeout(self.timeout)
            .with_keep_alive(PING_INTERVAL, PING_TIMEOUT)
            // etcd disconnects clients that ping without an active request or stream.
            .with_keep_alive_while_idle(false)
            // Makes a member without a leader fail requests instead of letting them hang.
            .with_require_leader(true)
            .with_auto_token_refresh(true);
        if let Some((name, password)) = &self.config.user {
            options = options.with_user(name, password);
        }
        if let Some(tls) = &self.tls {
            let tls = tls.get(self.timeout).await;
            options = options.with_tls(tls.ok_or_else(|| {
                BackendError::configuration("no system root certificates were found; set `tls_ca`")
            })?);
        }
        Ok(options)
    }
}

/// Returns `None` if `tls_ca` is not set and the system has no root certificates. Blocks while it
/// reads the system's certificates.
fn tls_options(TlsPem { ca, client }: TlsPem) -> Option<TlsOptions> {
    let mut tls = match ca {
        Some(ca) => TlsOptions::new().ca_certificate(Certificate::from_pem(ca)),
        None => {
            // `with_native_roots` would read the certificates later, blocking the background
            // runtime.
            let mut store = RootCertStore::empty();
            store.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            if store.is_empty() {
                return None;
            }
            TlsOptions::new().trust_anchors(store.roots)
        }
    };
    if let Some((cert, key)) = client {
        tls = tls.identity(Identity::from_pem(cert, key));
    }
    Some(tls)
}
