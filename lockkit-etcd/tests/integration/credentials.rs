//! Passwords that rotate, and missing permissions.

use std::fs;
use std::path::Path;
use std::time::Duration;

use conformance_tests::servers::{Disconnect, Etcd, EtcdBuilder, Framing, Proxy};
use etcd_client::{Client, ConnectOptions, Permission};
use lockkit_core::{Credentials, DistributedLock, Error, LockExt};
use lockkit_etcd::EtcdLock;

use crate::clients::{PREFIX, client, has_warning, must_acquire};
use crate::connections::{TIMES, assert_renewed};

async fn root(server: &Etcd) -> Client {
    let (name, password) = server.root();
    let options = ConnectOptions::new().with_user(name, password);
    Client::connect([server.address().to_string()], Some(options)).await.unwrap()
}

/// Rotates the password in `file` twice: with a dropped connection, and without.
async fn check_rotation(server: EtcdBuilder, file: &Path, open: impl Fn(&Proxy) -> EtcdLock) {
    let server = server.user("app", "first", PREFIX).start().unwrap();
    let proxy = Proxy::start_framed(server.address(), Framing::Raw).unwrap();
    fs::write(file, "first").unwrap();
    let lock = open(&proxy);
    let guard = must_acquire(&lock, "held").await;
    for (password, disconnects) in [("second", true), ("third", false)] {
        fs::write(file, password).unwrap();
        root(&server).await.user_change_password("app", password).await.unwrap();
        if disconnects {
            proxy.disconnect(Disconnect::Reset);
        }
        assert_renewed(&guard).await;
        // The caller's connection still has the previous password.
        lock.try_acquire("other").await.unwrap().unwrap().release().await.unwrap();
    }
    guard.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn held_lock_survives_a_new_password_in_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("password");
    let params = format!("{TIMES}&username=app&password_file={}", file.display());
    check_rotation(Etcd::builder(), &file, |proxy| client(&[proxy.address()], &params)).await;
}

/// Uses JSON web tokens, which etcd rejects with another error than its default tokens.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn held_lock_survives_a_new_password_from_the_provider() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("password");
    let key = directory.path().join("key");
    fs::write(&key, "signing key").unwrap();
    let tokens = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", key.display());
    let open = |proxy: &Proxy| {
        let lock = client(&[proxy.address()], TIMES);
        let file = file.clone();
        lock.core().set_credentials_provider(move || {
            let password = fs::read_to_string(&file);
            async move { Ok(Credentials::new("app", password?)) }
        });
        lock
    };
    check_rotation(Etcd::builder().arg(tokens), &file, open).await;
}

/// An etcd user has only one password, so the new one is wrong until the server has it too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn held_lock_survives_a_password_that_is_published_first() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("password");
    let server = Etcd::builder().user("app", "first", PREFIX).start().unwrap();
    let proxy = Proxy::start_framed(server.address(), Framing::Raw).unwrap();
    fs::write(&file, "first").unwrap();
    let params = format!("{TIMES}&username=app&password_file={}", file.display());
    let lock = client(&[proxy.address()], &params);
    let guard = must_acquire(&lock, "held").await;
    fs::write(&file, "second").unwrap();
    // The outage makes the client discard its login.
    proxy.refuse();
    proxy.disconnect(Disconnect::Reset);
    lock.ping().await.unwrap_err();
    proxy.accept().unwrap();
    assert_renewed(&guard).await;
    assert!(has_warning(&lock, "previous"), "{:?}", lock.core().warnings());
    root(&server).await.user_change_password("app", "second").await.unwrap();
    assert_renewed(&guard).await;
    guard.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn held_lock_survives_enabling_and_disabling_authentication() {
    let server = Etcd::start().unwrap();
    let mut admin = Client::connect([server.address().to_string()], None).await.unwrap();
    for (name, password) in [server.root(), ("app", "secret")] {
        admin.user_add(name, password, None).await.unwrap();
        admin.role_add(name).await.unwrap();
        admin.user_grant_role(name, name).await.unwrap();
    }
    admin.role_grant_permission("app", Permission::read_write(PREFIX).with_prefix()).await.unwrap();
    let lock = client(&[server.address()], &format!("{TIMES}&username=app&password=secret"));
    let guard = must_acquire(&lock, "held").await;
    assert!(has_warning(&lock, "not enabled"), "{:?}", lock.core().warnings());
    let assert_works = async || {
        lock.try_acquire("other").await.unwrap().unwrap().release().await.unwrap();
        assert_renewed(&guard).await;
    };
    admin.auth_enable().await.unwrap();
    assert_works().await;
    root(&server).await.auth_disable().await.unwrap();
    assert_works().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn permanent_problems_are_named() {
    let server = Etcd::builder().user("app", "secret", PREFIX).start().unwrap();
    let open = |login: &str| client(&[server.address()], &format!("op_timeout=9s&{login}"));
    let error = open("username=app").ping().await.unwrap_err();
    assert!(matches!(error, Error::Configuration(_)), "{error:?}");
    assert!(error.to_string().contains("user:password"), "{error}");

    let read_only = Permission::read(PREFIX).with_prefix();
    root(&server).await.role_grant_permission("app", read_only).await.unwrap();
    for (login, cause) in [
        ("username=app&password=secret", "`readwrite` permission"),
        ("username=app&password=secret2", "wrong user name or password"),
    ] {
        let lock = open(login);
        let acquire =
            lock.acquire(lockkit_core::Request::new("k").timeout(Duration::from_secs(20)));
        for error in [lock.ping().await.unwrap_err(), acquire.await.unwrap_err()] {
            assert!(matches!(error, Error::Permission(_)), "{error:?}");
            assert!(error.to_string().contains(cause), "{error}");
            assert!(!format!("{error:#?}").contains("secret"), "{error:?}");
        }
    }
}
