//! TLS: trusted roots, reloaded files and the crypto provider.

use conformance_tests::servers::Etcd;
use conformance_tests::tls_checks::{check_tls_files, private_system_roots};
use lockkit_core::url::ConnectUrl;
use lockkit_etcd::EtcdLock;
use rustls::crypto::CryptoProvider;

#[tokio::test]
async fn files_replace_the_system_roots_and_are_reloaded_without_blocking() {
    let Some(roots) = private_system_roots() else { return };
    let server = Etcd::builder().tls().start().unwrap();
    let open = |rest: &str| {
        EtcdLock::from_url(&ConnectUrl::parse(&format!("etcds://{rest}")).unwrap()).unwrap()
    };
    check_tls_files(&roots, server.address(), server.certificates().unwrap(), open).await;
    assert!(CryptoProvider::get_default().is_none(), "a provider was installed");
}
