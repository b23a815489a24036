//! Passwords and certificates that change while locks are held.

use std::fs;
use std::path::Path;

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::servers::{
    Certificates, Data, Disconnect, Framing, Proxy, Zookeeper, ZookeeperBuilder,
};
use lockkit_core::{Credentials, DistributedLock, Error, LockExt, LossReason};
use lockkit_zk::ZkLock;
use zookeeper_client::{Acls, Client};

use super::fixture::*;

/// Lets a session outlast the restart of a server on a busy machine.
const TIMES: &str = "ttl=90s&op_timeout=20s&connect_timeout=9s";

fn long_sessions() -> ZookeeperBuilder {
    Zookeeper::builder().set("maxSessionTimeout", 90_000)
}

/// Two clients of the user `app` whose password is in `file`: one reads it as `password_file`, and
/// the other through a provider.
fn clients(url: &str, file: &Path) -> [ZkLock; 2] {
    let provided = open(url);
    let path = file.to_owned();
    provided.core().set_credentials_provider(move || {
        let password = fs::read_to_string(&path);
        async move { Ok(Credentials::new("app", password?)) }
    });
    [open(&format!("{url}&username=app&password_file={}", file.display())), provided]
}

/// Restricts `/app` to the `new` password.
async fn change_acl(server: &Zookeeper, old: &str, new: &str) {
    for (password, acl) in [(old, Acls::anyone_all()), (new, Acls::creator_all())] {
        let connector =
            Client::connector().with_auth("digest", format!("app:{password}").as_bytes());
        let zk = connector.connect(&server.address().to_string()).await.unwrap();
        zk.set_acl("/app", &acl, None).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_adds_a_new_digest_password() {
    let server = long_sessions().user("app", "first", "/app").start().unwrap();
    let proxy = Proxy::start_framed(server.address(), Framing::Raw).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "first").unwrap();
    let locks = clients(&format!("zk://{}/app?acl=creator&{TIMES}", proxy.address()), file.path());
    let mut holders = [holding(&locks[0], "a").await, holding(&locks[1], "b").await];

    // A reconnect reads the password.
    fs::write(&file, "second").unwrap();
    proxy.disconnect(Disconnect::Reset);
    let warned = |lock: &ZkLock| lock.core().warnings().iter().any(|w| w.contains("acl=creator"));
    eventually(Strict(TIMEOUT), "a warning about `acl=creator`", || locks.iter().all(warned)).await;

    // So does a denied request.
    fs::write(&file, "third").unwrap();
    change_acl(&server, "first", "third").await;
    locks[0].try_acquire("c").await.unwrap().unwrap().release().await.unwrap();
    locks[1].ping().await.unwrap();

    proxy.disconnect(Disconnect::Reset);
    assert_eq!(renew_all(&mut holders).await, [true; 2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_resumes_with_a_new_sasl_password() {
    let server = long_sessions().sasl("app", "first").start().unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "first").unwrap();
    let url = format!("zk://{}?auth=sasl&acl=creator&{TIMES}", server.address());
    let locks = clients(&url, file.path());
    let fixed = open(&format!("{url}&username=app&password=first"));
    let mut holders = [holding(&locks[0], "a").await, holding(&locks[1], "b").await];
    let guard = must_acquire(&locks[0], "c").await;
    let doomed = must_acquire(&fixed, "d").await;
    let waiter = tokio::spawn(locks[1].acquire(waiting_request("c").timeout(TIMEOUT * 3)));
    let claims =
        || server.ephemerals().unwrap().iter().map(|(_, nodes)| nodes.len()).sum::<usize>();
    eventually(Strict(TIMEOUT), "the waiter has queued", || claims() == 5).await;

    let users = server.process().launch().data().join("sasl.conf");
    fs::write(&users, fs::read_to_string(&users).unwrap().replace("first", "second")).unwrap();
    server.process().restart(Data::Kept).unwrap();
    let lost = within(TIMEOUT, "a fixed password is rejected", doomed.lost()).await;
    assert!(matches!(lost.reason, LossReason::SessionEnded { .. }), "{lost:?}");
    let error = clients(&url, file.path())[0].ping().await.unwrap_err();
    assert!(matches!(error, Error::Permission(_)), "{error:?}");

    // The new password reaches the clients after the server.
    fs::write(&file, "second").unwrap();
    assert_eq!(renew_all(&mut holders).await, [true; 2]);
    assert!(locks[1].try_acquire("a").await.unwrap().is_none());
    assert!(guard.is_held(), "{:?}", guard.loss());
    guard.release().await.unwrap();
    waiter.await.unwrap().unwrap().release().await.unwrap();
    drop(holders);
    eventually(Strict(TIMEOUT), "only the lost claim remains", || claims() == 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_reconnects_with_a_new_client_certificate() {
    let server = long_sessions().tls().start().unwrap();
    let files = server.certificates().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let next = Certificates::make(directory.path()).unwrap();
    let concat = |paths: [&Path; 2]| paths.map(|path| fs::read(path).unwrap()).concat();
    let both = directory.path().join("both.pem");
    fs::write(&both, concat([&files.authority(), &next.authority()])).unwrap();
    let (cert, key) = files.client();
    let lock = open(&format!(
        "zks://{}?{TIMES}&tls_ca={}&tls_cert={}&tls_key={}",
        server.address(),
        both.display(),
        cert.display(),
        key.display()
    ));
    let mut holders = [holding(&lock, "a").await];

    // After the restart, the server trusts only the authority of the new certificate.
    let key_store = server.process().launch().persistent_dir().join("server-with-key.pem");
    fs::write(key_store, concat([&next.server().1, &next.server().0])).unwrap();
    fs::copy(next.authority(), files.authority()).unwrap();
    fs::copy(next.client().0, cert).unwrap();
    fs::copy(next.client().1, key).unwrap();
    server.process().restart(Data::Kept).unwrap();
    assert_eq!(renew_all(&mut holders).await, [true]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watermarks_survive_a_digest_rotation() {
    const OLD: &str = "digest:app:NXSyuZZQeiIPi9Pa8KiXbN%2B97DE%3D:cdrwa";
    const NEW: &str = "digest:app:F6NZvpKMHZsgQ%2Bkj6xE%2FhKLA8%2F8%3D:cdrwa";
    let server = long_sessions().start().unwrap();
    let client = |password: &str, acl: &str| {
        open(&format!("zk://app:{password}@{}?acl={acl}&{TIMES}", server.address()))
    };
    let names = ["read", "unused", "late"].map(|name| lockkit_core::Key::new(name).unwrap());
    let [read, unused, late] = &names;
    let before = client("old", OLD);
    let during = client("old", &format!("{OLD},{NEW}"));
    before.administer().raise_watermark(read, 1).await.unwrap();
    before.administer().raise_watermark(unused, 1).await.unwrap();
    during.administer().watermark(read).await.unwrap();
    before.administer().raise_watermark(late, 1).await.unwrap();
    during.administer().watermark(late).await.unwrap();

    let after = client("new", NEW);
    for name in &names {
        assert_eq!(after.administer().watermark(name).await.unwrap(), 1);
        after.administer().raise_watermark(name, 2).await.unwrap();
        assert!(after.administer().remove_watermark(name).await.unwrap());
    }
}
