//! TLS handshakes.
//!
//! The driver's TLS options carry neither a crypto provider nor a certificate verifier, so the
//! client gets a ready channel.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{BalancedChannelBuilder, Channel, Client, ConnectOptions, Error};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use lockkit_core::url::Address;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::sync::mpsc;
use tokio_rustls::TlsConnector;
use tonic::transport::channel::Change;
use tonic::transport::{Endpoint, Uri};
use tower::{BoxError, ServiceExt, service_fn};

/// `endpoint` is `address` with the scheme `http`, so that tonic adds no TLS of its own. `timeout`
/// limits each TCP connect.
pub(super) async fn connect(
    address: &Address,
    endpoint: Endpoint,
    config: &ClientConfig,
    timeout: Duration,
    options: ConnectOptions,
) -> Result<Client, Error> {
    let name = ServerName::try_from(address.host.clone())
        .map_err(|_| Error::InvalidArgs("the host is not a valid TLS server name".to_owned()))?;
    let mut config = config.clone();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let tls = TlsConnector::from(Arc::new(config));
    let mut tcp = HttpConnector::new();
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(timeout));
    let connector = service_fn(move |uri: Uri| {
        let tcp = tcp.clone();
        let tls = tls.clone();
        let name = name.clone();
        async move {
            let stream = tcp.oneshot(uri).await?.into_inner();
            Ok::<_, BoxError>(TokioIo::new(tls.connect(name, stream).await?))
        }
    });
    let endpoint = endpoint.origin(format!("https://{address}").parse()?);
    // The driver announces its own endpoint here, and fails if nothing receives it.
    let (updates, _unused) = mpsc::channel(1);
    let channel = Channel::Tonic(endpoint.connect_with_connector_lazy(connector));
    let url = endpoint.uri().to_string();
    Client::connect_with_balanced_channel([url], Some(options), FixedChannel(channel, updates))
        .await
}

type EndpointUpdates = mpsc::Sender<Change<Uri, Endpoint>>;

struct FixedChannel(Channel, EndpointUpdates);

impl BalancedChannelBuilder for FixedChannel {
    type Error = Error;

    fn balanced_channel(self, _: usize) -> Result<(Channel, EndpointUpdates), Error> {
        Ok((self.0, self.1))
    }
}
