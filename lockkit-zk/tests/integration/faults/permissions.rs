//! Authentication, ACLs and quotas.

use conformance_tests::servers::{Disconnect, Framing, Proxy, Zookeeper};
use lockkit_core::{Deadline, DistributedLock, Error, LockExt, Renewal, Which};
use zookeeper_client::{Acl, Acls, AuthId, Client, CreateMode, Permission};

use super::fixture::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denied_access_is_a_permission_error() {
    let server = Zookeeper::builder().user("app", "secret", "/app").start().unwrap();
    let address = server.address();
    let authorized = open(&format!("zk://app:secret@{address}/app?acl=creator&{LONG_TIMEOUTS}"));
    authorized.ping().await.unwrap();
    let guard = must_acquire(&authorized, "a").await;
    for url in [
        format!("zk://{address}/app"),
        format!("zk://app:wrong@{address}/app"),
        format!("zk://app:secret@{address}"),
    ] {
        let lock = open(&url);
        let pinged = lock.ping().await.unwrap_err();
        let acquired = lock.acquire("a").await.unwrap_err();
        for error in [pinged, acquired] {
            assert!(matches!(error, Error::Permission(_)), "{url}: {error:?}");
            assert!(!format!("{error} {error:#?}").contains("secret"), "{error:?}");
        }
    }
    guard.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_exhausted_quota_fails_acquires_but_not_renewals() {
    let server = Zookeeper::builder().set("enforceQuota", "true").start().unwrap();
    let lock = open(&format!("zk://{}/full?prefix=&{LONG_TIMEOUTS}", server.address()));
    let limits = "count=-1,bytes=-1;byteHardLimit=-1;countHardLimit=3";
    for (node, data) in [
        ("/full", ""),
        ("/zookeeper/quota/full", ""),
        ("/zookeeper/quota/full/zookeeper_limits", limits),
        ("/zookeeper/quota/full/zookeeper_stats", "count=1,bytes=0"),
    ] {
        assert!(server.create(node, data).unwrap());
    }
    // The parent, the lock node and the claim's node fill the quota of three.
    let guard = must_acquire(&lock, "a").await;
    let error = lock.try_acquire("b").await.unwrap_err();
    assert!(matches!(error, Error::Unavailable(_)), "{error:?}");
    assert!(error.to_string().contains("quota"), "{error}");
    guard.extend().await.unwrap();

    let operator = open(&format!("zk://{}/full?prefix=&{LONG_TIMEOUTS}", server.address()));
    operator.ping().await.unwrap();
    assert!(operator.core().warnings().iter().any(|warning| warning.contains("quota")));
    assert_eq!(operator.list("", None).await.unwrap().keys, [guard.key().clone()]);
    assert!(operator.inspect(guard.key()).await.unwrap().is_some());
    assert!(operator.force_release(guard.key(), Which::Whoever).await.unwrap());
    drop(guard);

    // After a reconnect, the quota leaves no room for the node that identifies the session.
    let proxy = Proxy::start_framed(server.address(), Framing::Raw).unwrap();
    let lock = open(&format!("zk://{}/full?prefix=", proxy.address()));
    let mut holder = holding(&lock, "a").await;
    proxy.disconnect(Disconnect::Reset);
    assert!(matches!(holder.renew(Deadline::after(TIMEOUT)).await.unwrap(), Renewal::Extended(_)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mutual_tls_requires_a_client_certificate() {
    let server = Zookeeper::builder().tls().start().unwrap();
    let files = server.certificates().unwrap();
    let (certificate, key) = files.client();
    let address = server.address();
    let authority = files.authority();
    let ca = format!("zks://{address}?{LONG_TIMEOUTS}&tls_ca={}", authority.display());
    let with_identity =
        format!("{ca}&tls_cert={}&tls_key={}", certificate.display(), key.display());
    let lock = open(&with_identity);
    lock.ping().await.unwrap();
    must_acquire(&lock, "a").await.release().await.unwrap();
    let error = open(&ca).ping().await.unwrap_err();
    assert!(matches!(error, Error::Unavailable(_)), "{error:?}");
    assert!(error.to_string().contains("certificates"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sasl_requires_the_correct_password() {
    let server = Zookeeper::builder().sasl("app", "secret").start().unwrap();
    let address = server.address();
    // The first login to a new server is slow.
    let timeouts = "connect_timeout=9s&op_timeout=9s";
    let lock = open(&format!("zk://app:secret@{address}?auth=sasl&acl=creator&{timeouts}"));
    lock.ping().await.unwrap();
    must_acquire(&lock, "a").await.release().await.unwrap();
    for url in [format!("zk://app:wrong@{address}?auth=sasl"), format!("zk://{address}")] {
        let error = open(&url).acquire("a").await.unwrap_err();
        assert!(matches!(error, Error::Permission(_)), "{url}: {error:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_missing_permission_is_named() {
    let address = server().address();
    let assert_names = |error: Error, text: &str| {
        assert!(matches!(error, Error::Permission(_)), "{error:?}");
        assert!(error.to_string().contains(text), "{error}");
    };
    for (letters, missing) in [("dr", "CREATE"), ("cd", "READ"), ("cr", "DELETE")] {
        let lock = client(&[address], &format!("acl=world:anyone:{letters}&{LONG_TIMEOUTS}"));
        assert_names(lock.ping().await.unwrap_err(), missing);
        let cycle = async { lock.acquire(format!("acl-{letters}")).await?.release().await };
        let text = format!("{missing} permission on `/acl-{letters}`");
        assert_names(cycle.await.unwrap_err(), &text);
    }

    let zk = Client::connect(&address.to_string()).await.unwrap();
    let acl = [Acl::new(Permission::CREATE | Permission::READ, AuthId::anyone())];
    zk.create("/no-delete", &[], &CreateMode::Persistent.with_acls(Acls::new(&acl))).await.unwrap();
    let lock = open(&format!("zk://{address}/no-delete?{LONG_TIMEOUTS}"));
    lock.ping().await.unwrap();
    assert!(lock.core().warnings()[0].contains("DELETE permission on `/no-delete`"));
    assert_eq!(zk.list_children("/no-delete").await.unwrap(), [""; 0]);
    must_acquire(&lock, "a").await.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_credentials_are_a_configuration_error() {
    for params in ["username=app", "auth=sasl", "acl=creator"] {
        let error = client(&[server().address()], params).ping().await.unwrap_err();
        assert!(matches!(error, Error::Configuration(_)), "{error:?}");
        assert!(error.to_string().contains("user:password"), "{error}");
    }
}
