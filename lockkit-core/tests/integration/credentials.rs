//! Credentials providers and password files.

use std::fs;
use std::future::pending;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use conformance_tests::Limit::Strict;
use conformance_tests::eventually;
use conformance_tests::faulty::{Fault, Op};
use lockkit_core::url::Login;
use lockkit_core::{
    Core, Credentials, CredentialsError, DistributedLock, Error, LockExt, Memory, Request, Stage,
};
use tokio::sync::Notify;

use crate::common::{LIMIT, MS, real_fixture};

const TIMEOUT: Duration = Duration::from_secs(20);

fn core() -> Core {
    Memory::new().core().clone()
}

fn url_login() -> Login {
    Login::new(Some("app".into()), Some("from-url".into()))
}

fn file_login(path: &Path) -> lockkit_core::Result<Login> {
    Login::default().with_password_file("password_file", Some(path.display().to_string()))
}

async fn password(core: &Core, login: &Login) -> String {
    core.credentials(login, TIMEOUT).await.unwrap().password().unwrap().to_owned()
}

/// Installs a provider that runs `call` with the number of earlier calls. Returns the counter.
fn provide<F>(core: &Core, call: impl Fn(u32) -> F + Send + Sync + 'static) -> Arc<AtomicU32>
where
    F: Future<Output = Result<Credentials, CredentialsError>> + Send,
{
    let calls = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&calls);
    core.set_credentials_provider(move || call(counter.fetch_add(1, Ordering::SeqCst)));
    calls
}

#[tokio::test]
async fn the_provider_is_called_for_each_connection_and_overrides_the_url() {
    let core = core();
    assert_eq!(password(&core, &url_login()).await, "from-url");
    provide(&core, |n| async move {
        Ok(if n == 0 { Credentials::from_password("one") } else { Credentials::new("v", "two") })
    });
    for expected in [Credentials::new("app", "one"), Credentials::new("v", "two")] {
        assert!(core.credentials(&url_login(), TIMEOUT).await.unwrap() == expected);
    }
    assert_eq!(password(&core, &url_login().without_provider()).await, "from-url");
}

#[tokio::test]
async fn concurrent_connections_share_a_call() {
    let core = core();
    let login = url_login();
    let finish = Arc::new(Notify::new());
    let finished = Arc::clone(&finish);
    let calls = provide(&core, move |_| {
        let finished = Arc::clone(&finished);
        async move {
            finished.notified().await;
            Ok(Credentials::from_password("one"))
        }
    });
    let passwords = tokio::join!(biased; password(&core, &login), password(&core, &login), async {
        finish.notify_one();
    });
    assert_eq!([passwords.0, passwords.1], ["one", "one"]);
    assert_eq!(calls.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn a_failing_provider_falls_back_to_its_previous_result() {
    let core = core();
    let login = url_login();
    provide(&core, |n| async move {
        match n {
            0 | 2 => Err("the vault is sealed".into()),
            1 => Ok(Credentials::from_password("one")),
            3 => panic!("a bug in the provider"),
            _ => pending().await,
        }
    });
    let error = core.credentials(&login, TIMEOUT).await.unwrap_err();
    assert!(matches!(error, Error::Unavailable(_)), "{error}");
    assert!(error.to_string().contains("provider failed: the vault is sealed"), "{error}");
    assert_eq!(password(&core, &login).await, "one");
    assert!(core.warnings().is_empty());

    for timeout in [TIMEOUT, TIMEOUT, MS(100)] {
        assert_eq!(core.credentials(&login, timeout).await.unwrap().password(), Some("one"));
    }
    let warnings = core.warnings();
    assert!(warnings.len() == 1 && warnings[0].contains("previous credentials"), "{warnings:?}");
}

#[tokio::test]
async fn the_rejection_of_outdated_credentials_is_retried() {
    let lock = real_fixture(Memory::new()).faulty;
    provide(lock.core(), |n| async move {
        if n == 0 { Ok(Credentials::from_password("one")) } else { Err("sealed".into()) }
    });
    for is_outdated in [false, true] {
        password(lock.core(), &url_login()).await;
        lock.next(Op::Attempt(Stage::Try), Fault::Deny);
        let result = lock.try_acquire("k").await;
        assert_eq!(matches!(result, Ok(Some(_))), is_outdated, "{result:?}");
    }
}

#[tokio::test]
async fn a_blocking_provider_does_not_delay_renewals() {
    let lock = Memory::new();
    let guard = lock.acquire(Request::new("k").ttl(MS(3000))).await.unwrap();
    let calls = provide(lock.core(), |_| async {
        std::thread::sleep(TIMEOUT * 3);
        Ok(Credentials::default())
    });
    let core = lock.core().clone();
    let fetch = async move { core.credentials(&url_login(), MS(100)).await };
    let fetched = tokio::time::timeout(TIMEOUT, lock.core().run(fetch)).await;
    let error = fetched.expect("the provider blocked the background runtime").unwrap_err();
    assert!(error.to_string().contains("raise `connect_timeout`"), "{error}");
    eventually(Strict(LIMIT), "the provider is called", || calls.load(Ordering::SeqCst) == 1).await;
    let deadline = guard.deadline();
    eventually(Strict(LIMIT), "the lease is renewed or lost", || guard.deadline() != deadline)
        .await;
    assert!(guard.is_held(), "the provider blocked the renewals: {:?}", guard.loss());
}

#[tokio::test]
async fn the_provider_is_dropped_with_the_client() {
    let core = core();
    let calls = provide(&core, |_| async { Ok(Credentials::from_password("one")) });
    password(&core, &url_login()).await;
    drop(core);
    eventually(Strict(LIMIT), "the provider's thread ends", || Arc::strong_count(&calls) == 1)
        .await;
}

#[tokio::test]
async fn a_password_file_is_read_for_each_connection() {
    let core = core();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("password");
    fs::write(&path, "one").unwrap();
    let login = file_login(&path).unwrap();
    for (contents, expected) in [("two\n", "two"), ("\u{feff} th#ree \r\n", " th#ree ")] {
        fs::write(&path, contents).unwrap();
        assert_eq!(password(&core, &login).await, expected);
    }
    assert!(core.warnings().is_empty());

    fs::write(&path, "").unwrap();
    assert_eq!(password(&core, &login).await, " th#ree ");
    fs::remove_file(&path).unwrap();
    assert_eq!(password(&core, &login).await, " th#ree ");
    assert!(core.warnings()[0].contains("`password_file`"));
}

#[test]
fn an_unusable_password_file_is_rejected_at_start_up() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("s3cret");
    let check = |cause: &str| {
        let error = file_login(&path).unwrap_err();
        assert!(matches!(error, Error::Configuration(_)), "{error}");
        assert!(error.to_string().contains(cause), "{error}");
        assert!(!format!("{error} {error:#?}").contains("s3cret"), "{error:?}");
    };
    check("No such file");
    let large = vec![b'a'; 70_000];
    for (contents, cause) in
        [(&b"\r\n"[..], "empty"), (b"\xff\xfep\0", "UTF-8"), (b"p\0w\0", "UTF-8"), (&large, "KiB")]
    {
        fs::write(&path, contents).unwrap();
        check(cause);
    }
    let twice = url_login().with_password_file("password_file", Some("x".into())).unwrap_err();
    assert!(twice.to_string().contains("given twice"), "{twice}");
}
