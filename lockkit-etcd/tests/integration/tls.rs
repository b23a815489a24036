//! TLS: trusted roots, rotated files, skipped verification and the crypto provider.

use std::fs;
use std::time::Duration;

use conformance_tests::servers::{Certificates, Data, Etcd, Framing, Proxy, Toward};
use conformance_tests::tls_checks::{
    check_rewritten_files, check_tls_files, private_system_roots, url_parameters,
};
use lockkit_core::url::{ConnectUrl, TlsFiles};
use lockkit_core::{DistributedLock, Error, LockExt};
use lockkit_etcd::EtcdLock;
use rustls::crypto::CryptoProvider;

use crate::clients::must_acquire;
use crate::connections::{TIMES, assert_renewed};

fn open(rest: &str) -> EtcdLock {
    EtcdLock::from_url(&ConnectUrl::parse(&format!("etcds://{rest}")).unwrap()).unwrap()
}

fn identity(files: &Certificates) -> String {
    let (cert, key) = files.client();
    format!("tls_cert={}&tls_key={}", cert.display(), key.display())
}

#[tokio::test]
async fn files_replace_the_system_roots_and_are_reloaded_without_blocking() {
    let Some(roots) = private_system_roots() else { return };
    let server = Etcd::builder().tls().start().unwrap();
    check_tls_files(&roots, server.address(), server.certificates().unwrap(), open).await;
    assert!(CryptoProvider::get_default().is_none(), "a provider was installed");
}

#[tokio::test]
async fn last_valid_certificates_outlive_rewritten_files() {
    let server = Etcd::builder().tls().start().unwrap();
    check_rewritten_files(server.address(), server.certificates().unwrap(), |address, files| {
        open(&format!("{address}?{}", url_parameters(files)))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn held_lock_survives_a_new_client_certificate() {
    let server = Etcd::builder().tls().start().unwrap();
    let files = server.certificates().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let ca = directory.path().join("server-ca.pem");
    fs::copy(files.authority(), &ca).unwrap();
    let url = format!("{}?{TIMES}&tls_ca={}&{}", server.address(), ca.display(), identity(files));
    let holder = open(&url);
    let idle = open(&url);
    let next = Certificates::make(directory.path()).unwrap();
    must_acquire(&idle, "other").await.release().await.unwrap();
    let guard = must_acquire(&holder, "held").await;

    // After the restart, the server trusts only the authority of the new certificate.
    fs::copy(next.authority(), files.authority()).unwrap();
    fs::copy(next.client().0, files.client().0).unwrap();
    fs::copy(next.client().1, files.client().1).unwrap();
    server.process().restart(Data::Kept).unwrap();
    idle.try_acquire("other").await.unwrap().unwrap().release().await.unwrap();
    assert_renewed(&guard).await;
    guard.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_insecure_skips_verification_and_warns() {
    let server = Etcd::builder().tls().user("app", "secret", "lockkit:").start().unwrap();
    let identity = identity(server.certificates().unwrap());
    let url = format!("app:secret@{}?{TIMES}&{identity}", server.address());
    let verifying = open(&url);
    verifying.ping().await.unwrap_err();
    assert!(verifying.core().warnings().is_empty());
    let lock = open(&format!("{url}&tls_insecure=true"));
    assert_eq!(lock.core().warnings(), [TlsFiles::UNVERIFIED.into()]);
    must_acquire(&lock, "k").await.release().await.unwrap();
}

/// The client may notice the closed connection before it reads the server's TLS alert.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_client_certificate_is_named() {
    let server = Etcd::builder().tls().start().unwrap();
    let ca = server.certificates().unwrap().authority();
    let url = format!("{}?op_timeout=9s&tls_ca={}", server.address(), ca.display());
    // With a login, the first request is part of connecting.
    for login in ["", "app:secret@"].repeat(25) {
        let error = open(&format!("{login}{url}")).ping().await.unwrap_err();
        assert!(error.to_string().contains("`tls_cert`"), "{error:#?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificate_alert_is_a_permission_error() {
    let server = Etcd::builder().tls().start().unwrap();
    let ca = server.certificates().unwrap().authority();
    // The delay lets the client finish writing, so that it reads the alert.
    let proxy = Proxy::start_framed(server.address(), Framing::Raw).unwrap();
    proxy.delay(Toward::Client, Duration::from_millis(300));
    let lock = open(&format!("{}?op_timeout=20s&tls_ca={}", proxy.address(), ca.display()));
    let error = lock.ping().await.unwrap_err();
    assert!(matches!(error, Error::Permission(_)), "{error:#?}");
}
