//! Connects without verifying the server's certificate, for `tls_insecure=true`.

use std::sync::Arc;

use etcd_client::{BalancedChannelBuilder, Channel, Client, ConnectOptions, Error, TlsOptions};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, SignatureScheme};
use tokio::sync::mpsc;
use tonic::transport::channel::Change;
use tonic::transport::{Endpoint, Uri};

/// The driver's options cannot carry a certificate verifier, so the client gets a ready channel.
pub(super) async fn connect(
    endpoint: Endpoint,
    tls: TlsOptions,
    options: ConnectOptions,
) -> Result<Client, Error> {
    let algorithms = CryptoProvider::get_default().map_or_else(
        || crypto::aws_lc_rs::default_provider().signature_verification_algorithms,
        |provider| provider.signature_verification_algorithms,
    );
    let endpoint = endpoint.tls_config_with_verifier(tls, Arc::new(AnyCertificate(algorithms)))?;
    // The driver announces its own endpoint here, and fails if nothing receives it.
    let (updates, _unused) = mpsc::channel(1);
    let channel = FixedChannel(Channel::Tonic(endpoint.connect_lazy()), updates);
    Client::connect_with_balanced_channel([endpoint.uri().to_string()], Some(options), channel)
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

/// Accepts any certificate whose private key the server has.
#[derive(Debug)]
struct AnyCertificate(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
