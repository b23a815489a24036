//! TLS: trusted roots, reloaded files, the crypto provider, every topology, and mismatches.

use std::sync::Arc;

use conformance_tests::eventually;
use conformance_tests::passed_in_own_process;
use conformance_tests::servers::{Certificates, Redis, RedisBuilder};
pub(crate) use conformance_tests::tls_checks::url_parameters as params;
use conformance_tests::tls_checks::{check_rewritten_files, check_tls_files, private_system_roots};
use lockkit_core::url::TlsFiles;
use lockkit_core::{DistributedLock, Error, LockExt, Settings};
use lockkit_redis::{RedisLock, RedisOptions};
use rustls::crypto::{CryptoProvider, aws_lc_rs};

use crate::helpers::single_server::*;

#[tokio::test]
async fn files_replace_the_system_roots_and_are_reloaded_without_blocking() {
    let Some(roots) = private_system_roots() else { return };
    let server = Redis::builder().tls().start().unwrap();
    let open = |rest: &str| client_at(&format!("rediss://{rest}"));
    check_tls_files(&roots, server.address(), server.certificates().unwrap(), open).await;
}

#[tokio::test]
async fn the_application_chooses_the_crypto_provider() {
    if passed_in_own_process() {
        return;
    }
    let server = Redis::builder().tls().start().unwrap();
    let certificates = server.certificates().unwrap();
    let url = format!("rediss://{}", server.address());
    let open = || client_at(&format!("{url}?{}", params(certificates)));
    open().ping().await.unwrap();
    assert!(CryptoProvider::get_default().is_none(), "a provider was installed");

    aws_lc_rs::default_provider().install_default().expect("no provider is installed yet");
    let lock = open();
    lock.ping().await.unwrap();
    assert!(
        Arc::strong_count(CryptoProvider::get_default().unwrap()) > 1,
        "the installed provider is not in use"
    );
}

#[tokio::test]
async fn a_client_with_certificates_works_if_the_application_installs_no_provider() {
    if passed_in_own_process() {
        return;
    }
    let server = Redis::builder().tls().start().unwrap();
    let certificates = server.certificates().unwrap();
    let url = format!("rediss://{}", server.address());
    let read = |path| std::fs::read(path).unwrap();
    let (cert, key) = certificates.client();
    let tls = redis::TlsCertificates {
        client_tls: Some(redis::ClientTlsConfig { client_cert: read(cert), client_key: read(key) }),
        root_cert: Some(read(certificates.authority())),
    };
    let client = redis::Client::build_with_tls(&*url, tls).unwrap();
    let from_client =
        RedisLock::from_client(&client, Settings::default(), RedisOptions::default()).unwrap();
    assert!(CryptoProvider::get_default().is_none(), "installed before it was needed");
    must_acquire(&from_client, long_lived("k")).await.release().await.unwrap();
}

#[tokio::test]
async fn a_client_without_certificates_needs_no_provider() {
    let Some(roots) = private_system_roots() else { return };
    let server =
        Redis::builder().tls().set("tls-auth-clients", "no").password("pw").start().unwrap();
    std::fs::copy(server.certificates().unwrap().authority(), roots).unwrap();
    let client = redis::Client::open(format!("rediss://:pw@{}", server.address())).unwrap();
    let lock = RedisLock::from_client(&client, Settings::default(), RedisOptions::default());
    lock.unwrap().ping().await.unwrap();
    assert!(CryptoProvider::get_default().is_none(), "a provider was installed");
}

/// A server that accepts only TLS, and shares its certificates with others.
fn tls_server(certificates: &Certificates) -> RedisBuilder {
    let (cert, key) = certificates.server();
    Redis::builder()
        .tls()
        .set("tls-ca-cert-file", certificates.authority().display())
        .set("tls-cert-file", cert.display())
        .set("tls-key-file", key.display())
        .set("tls-replication", "yes")
}

#[tokio::test]
async fn discovered_servers_and_subscriptions_use_tls() {
    let dir = tempfile::tempdir().unwrap();
    let certificates = Certificates::make(dir.path()).unwrap();
    let builder = || tls_server(&certificates);
    let node = builder().set("cluster-enabled", "yes").set("tls-cluster", "yes").start().unwrap();
    run_command(&node, &["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    let [a, b, c] = [(); 3].map(|()| builder().start().unwrap());
    let monitor = format!("main 127.0.0.1 {} 1", a.port());
    let sentinel = builder().arg("--sentinel").set("sentinel monitor", monitor).start().unwrap();
    for (url, server) in [
        (format!("redis+sentinel://{}/main", sentinel.address()), &a),
        (format!("redlock://{},{},{}", a.address(), b.address(), c.address()), &b),
        (format!("redis+cluster://{}", node.address()), &node),
    ] {
        let [holder, waiter] =
            [(); 2].map(|()| client_at(&format!("{url}?tls=true&{}", params(&certificates))));
        let guard = must_acquire(&holder, long_lived("k")).await;
        let waiting = tokio::spawn(waiter.acquire(long_lived("k")));
        let subscribed =
            || !run_command(server, &["PUBSUB", "CHANNELS", "lockkit:*"]).members().is_empty();
        eventually(TEST_TIMEOUT, &url, subscribed).await;
        guard.release().await.unwrap();
        waiting.await.unwrap().unwrap().release().await.unwrap();
    }
}

#[tokio::test]
async fn the_last_valid_certificates_outlive_rewritten_files() {
    let server = Redis::builder().tls().start().unwrap();
    check_rewritten_files(server.address(), server.certificates().unwrap(), |address, files| {
        client_at(&format!("rediss://{address}?{}", params(files)))
    })
    .await;
}

#[tokio::test]
async fn a_half_replaced_certificate_leaves_the_previous_one_in_use() {
    let server = Redis::builder().tls().start().unwrap();
    let certificates = server.certificates().unwrap();
    let lock = client_at(&format!("rediss://{}?{}", server.address(), params(certificates)));
    std::fs::copy(certificates.server().0, certificates.client().0).unwrap();
    // A connection does not wait for a slow reload, so a later one may be the first to warn.
    within(TEST_TIMEOUT, "a warning", async {
        while !lock.core().warnings().concat().contains("previous certificates") {
            run_command(&server, &["CLIENT", "KILL", "TYPE", "normal"]);
            lock.ping().await.unwrap();
        }
    })
    .await;
}

#[tokio::test]
async fn skipping_verification_is_explicit_and_warns() {
    let server = Redis::builder().tls().set("tls-auth-clients", "no").start().unwrap();
    let url = |rest: &str| format!("valkeys://{}{rest}", server.address());
    let client = redis::Client::open(url("/#insecure")).unwrap();
    let from_client = RedisLock::from_client(&client, Settings::default(), RedisOptions::default());
    let spellings = ["/#insecure", "?tls_insecure=true", "?ssl_cert_reqs=none"];
    for lock in
        spellings.map(|rest| client_at(&url(rest))).into_iter().chain([from_client.unwrap()])
    {
        lock.ping().await.unwrap();
        assert!(lock.core().warnings().contains(&TlsFiles::UNVERIFIED.into()));
    }
}

#[tokio::test]
async fn a_mismatch_with_the_server_names_the_remedy() {
    let plain = Redis::start().unwrap();
    let tls = Redis::builder().tls().start().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let unrelated = Certificates::make(dir.path()).unwrap();
    let plain = plain.address();
    let ca = tls.certificates().unwrap().authority();
    let tls = tls.address();
    for (url, hints) in [
        (
            format!("rediss://{tls}?{}", params(&unrelated)),
            &["`tls_ca`", "`tls_insecure=true`"][..],
        ),
        (format!("rediss://{tls}?tls_ca={}", ca.display()), &["`tls_cert`"]),
        (format!("redis://:pw@{tls}"), &["`rediss://`"]),
        (format!("rediss://{plain}?{}", params(&unrelated)), &["`redis://`"]),
    ] {
        let error = client_at(&url).ping().await.unwrap_err();
        assert!(matches!(error, Error::Unavailable(_)), "{url}: {error}");
        assert!(hints.iter().all(|hint| error.to_string().contains(hint)), "{url}: {error}");
    }
}
