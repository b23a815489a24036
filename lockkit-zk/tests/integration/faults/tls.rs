//! Verification of the server's certificate.

use std::path::Path;

use conformance_tests::servers::{Certificates, Zookeeper};
use conformance_tests::tls_checks::{check_rewritten_files, url_parameters};
use lockkit_core::url::ConnectUrl;
use lockkit_core::{DistributedLock, Error};
use lockkit_zk::ZkLock;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};

use super::fixture::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_valid_certificates_outlive_rewritten_files() {
    let server = Zookeeper::builder().tls().start().unwrap();
    check_rewritten_files(server.address(), server.certificates().unwrap(), |address, files| {
        open(&format!("zks://{address}?{}", url_parameters(files)))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_certificate_must_match_the_host_and_tls_ca() {
    let server = Zookeeper::builder().tls().start().unwrap();
    let files = server.certificates().unwrap();
    let (cert, key) = files.client();
    let url = |hosts: &str, ca: &Path| {
        let ca = ca.display();
        let cert = cert.display();
        let key = key.display();
        format!("zks://{hosts}?tls_ca={ca}&tls_cert={cert}&tls_key={key}&op_timeout=9s")
    };
    let address = server.address();
    let ca = files.authority();
    must_acquire(&open(&url(&address.to_string(), &ca)), "a").await.release().await.unwrap();

    // The same server, at an address that its certificate does not name.
    let relay = TcpListener::bind("127.0.0.2:0").await.unwrap();
    let other_host = url(&relay.local_addr().unwrap().to_string(), &ca);
    tokio::spawn(async move {
        let (mut client, _) = relay.accept().await?;
        copy_bidirectional(&mut client, &mut TcpStream::connect(address).await?).await
    });
    let directory = tempfile::tempdir().unwrap();
    let other_ca = Certificates::make(directory.path()).unwrap().authority();
    for url in [other_host, url(&address.to_string(), &other_ca)] {
        let error = open(&url).ping().await.unwrap_err();
        assert!(error.to_string().contains("certificates"), "{url}: {error}");
    }

    // This host resolves to 127.0.0.1, but is not a valid TLS server name.
    let invalid = format!("127.1:{}", server.port());
    let ping = async { ZkLock::from_url(&ConnectUrl::parse(&url(&invalid, &ca))?)?.ping().await };
    let error = ping.await.unwrap_err();
    assert!(matches!(error, Error::Configuration(_)), "{error:?}");
    let lock = open(&url(&format!("{invalid},{address}"), &ca));
    lock.ping().await.unwrap();
    assert!(lock.core().warnings()[0].contains(&invalid));
}
