//! Backend selection, URL validation and requirement checks in `connect`.

use lockkit::{Error, LockExt, Require};
use proptest::prelude::*;

async fn config_error(url: &str) -> String {
    match lockkit::connect(url).await {
        Err(error @ Error::Configuration(_)) => error.to_string(),
        other => panic!("{url}: {other:?}"),
    }
}

#[tokio::test]
async fn memory_backend_needs_no_feature() {
    let lock = lockkit::connect("memory:").await.unwrap();
    assert_eq!(lock.core().capabilities().name, "memory");
}

#[tokio::test]
async fn white_space_around_a_url_is_ignored_unless_it_is_encoded() {
    let lock = lockkit::connect("memory:trimmed").await.unwrap();
    let _guard = lock.acquire("key").await.unwrap();
    for (url, same) in [
        ("memory:trimmed\n", true),
        ("\t memory:trimmed\u{a0} \r\n", true),
        ("memory:trimmed%0A", false),
    ] {
        let other = lockkit::connect(url).await.unwrap();
        assert_eq!(other.try_acquire("key").await.unwrap().is_none(), same, "{url:?}");
        assert!(other.core().warnings().is_empty(), "{url:?}");
    }
    assert!(config_error(" \n").await.contains("is empty"));
}

#[test]
fn stray_characters_inside_a_url_warn() {
    for (url, expected) in [
        ("memory:a\n?ttl=5s", 1),
        ("memory:a ?ttl=5s", 1),
        ("memory:a\u{200b}", 1),
        ("memory:a b?ttl=1m 30s", 0),
    ] {
        assert_eq!(lockkit::open(url).unwrap().core().warnings().len(), expected, "{url:?}");
    }
}

#[tokio::test]
async fn an_unknown_scheme_lists_the_known_ones() {
    let error = config_error("nosuch://user:s3cret@host").await;
    assert!(
        error.contains("`nosuch:`") && error.contains("`memory:`") && error.contains("`sqlite:`"),
        "{error}"
    );
    assert!(!error.contains("s3cret") && !error.contains("host"), "{error}");
    assert!(config_error("locks.db").await.contains("no scheme"));
}

#[cfg(not(feature = "sqlite"))]
#[tokio::test]
async fn error_names_the_missing_sqlite_feature() {
    assert!(config_error("sqlite:locks.db").await.contains("enable feature `sqlite`"));
}

#[cfg(not(feature = "redis-no-provider"))]
#[tokio::test]
async fn error_names_the_missing_redis_feature() {
    for scheme in ["redis", "rediss", "redis+sentinel", "redis+cluster", "redlock"] {
        let error = config_error(&format!("{scheme}://user:s3cret@host")).await;
        assert!(error.contains(scheme) && error.contains("enable feature `redis`"), "{error}");
        assert!(!error.contains("s3cret") && !error.contains("host"), "{error}");
    }
}

#[cfg(not(feature = "etcd-no-provider"))]
#[tokio::test]
async fn error_names_the_missing_etcd_feature() {
    for scheme in ["etcd", "etcds"] {
        let error = config_error(&format!("{scheme}://user:s3cret@host")).await;
        assert!(error.contains(scheme) && error.contains("enable feature `etcd`"), "{error}");
        assert!(!error.contains("s3cret") && !error.contains("host"), "{error}");
    }
}

#[cfg(not(feature = "zk"))]
#[tokio::test]
async fn error_names_the_missing_zk_feature() {
    for scheme in ["zk", "zks"] {
        let error = config_error(&format!("{scheme}://user:s3cret@host")).await;
        assert!(error.contains(scheme) && error.contains("enable feature `zk`"), "{error}");
        assert!(!error.contains("s3cret") && !error.contains("host"), "{error}");
    }
}

#[tokio::test]
async fn requirements_are_checked_against_capabilities() {
    lockkit::connect_with("memory:", Require::cp().fenced()).await.unwrap();
    let error = lockkit::connect_with("memory:", Require::cp().fair()).await.unwrap_err();
    assert!(matches!(error, Error::Unsupported(_)), "{error:?}");
    assert!(error.to_string().contains("fair"), "{error}");
}

/// The test runtime has a single thread, so a blocking call that depended on it would deadlock.
#[cfg(feature = "blocking")]
#[tokio::test]
async fn blocking_api_works_inside_a_runtime() {
    use lockkit::blocking;

    let lock = blocking::connect_with("memory:blocking", Require::cp()).unwrap();
    let guard = lock.acquire("k").unwrap();
    assert!(blocking::connect("memory:blocking").unwrap().try_acquire("k").unwrap().is_none());
    guard.release().unwrap();
    let error = blocking::connect_with("memory:", Require::cp().fair()).unwrap_err();
    assert!(matches!(error, Error::Unsupported(_)), "{error:?}");
}

#[cfg(feature = "redis")]
mod redis {
    use conformance_tests::servers::Redis;

    use super::*;

    #[tokio::test]
    async fn connect_waits_out_the_grace_period_of_a_new_server() {
        let server = Redis::builder().start_new().unwrap();
        let lock = lockkit::connect(&format!("redis://{}", server.address())).await.unwrap();
        assert!(lock.try_acquire("key").await.unwrap().is_some());
    }

    #[cfg(feature = "blocking")]
    #[test]
    fn a_blocking_connect_does_too() {
        let server = Redis::builder().start_new().unwrap();
        let lock = lockkit::blocking::connect(&format!("redis://{}", server.address())).unwrap();
        assert!(lock.try_acquire("key").unwrap().is_some());
    }
}

#[cfg(feature = "sqlite")]
mod sqlite {
    use super::*;

    #[tokio::test]
    async fn requirements_are_checked_before_the_file_is_created() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("locks.db");
        let url = format!("sqlite:{}", path.display());
        lockkit::connect_with(&url, Require::nothing().fair()).await.unwrap_err();
        assert!(!path.exists());
        lockkit::connect_with(&url, Require::cp().fenced()).await.unwrap();
        assert!(path.exists());
    }

    #[tokio::test]
    async fn two_clients_exclude_each_other() {
        let directory = tempfile::tempdir().unwrap();
        let url = format!("sqlite:{}", directory.path().join("locks.db").display());
        let one = lockkit::connect(&url).await.unwrap();
        let two = lockkit::connect(&url).await.unwrap();
        let guard = one.acquire("order:lock:1001").await.unwrap();
        assert!(two.try_acquire("order:lock:1001").await.unwrap().is_none());
        guard.release().await.unwrap();
        assert!(two.try_acquire("order:lock:1001").await.unwrap().is_some());
    }

    #[tokio::test]
    async fn an_unknown_parameter_lists_the_valid_ones() {
        let error = config_error("sqlite:locks.db?tll=5s").await;
        assert!(error.contains("`tll`") && error.contains("`ttl`"), "{error}");
    }

    #[tokio::test]
    async fn connect_fails_if_the_file_cannot_be_opened() {
        let directory = tempfile::tempdir().unwrap();
        let url = format!("sqlite:{}", directory.path().display());
        lockkit::connect(&url).await.unwrap_err();
    }
}

proptest! {
    /// Excludes `sqlite:` URLs, which would create files at arbitrary paths.
    #[test]
    fn arbitrary_input_does_not_panic(text in any::<String>().prop_filter("SQLite URL", |t| !t.trim_start().to_ascii_lowercase().starts_with("sqlite"))) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let _ = runtime.block_on(lockkit::connect(&text));
    }

    #[test]
    #[cfg(feature = "sqlite")]
    fn arbitrary_sqlite_url_does_not_panic(name in "[a-zA-Z0-9 é%?&=:._-]{0,24}") {
        let directory = tempfile::tempdir().unwrap();
        let url = format!("sqlite:{}/{name}", directory.path().display());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let _ = runtime.block_on(lockkit::connect(&url));
    }

    #[test]
    fn arbitrary_memory_url_does_not_panic(rest in any::<String>()) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let _ = runtime.block_on(lockkit::connect(&format!("memory:{rest}")));
    }

    #[test]
    fn passwords_never_appear_in_output(scheme in "[a-z]{3,8}", rest in "[a-z/@:?&=%#]{0,20}") {
        // No backend's scheme starts with `x`, so nothing connects to the random host.
        let url = format!("x{scheme}://u:s3cret@{rest}");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let error = runtime.block_on(lockkit::connect(&url)).unwrap_err();
        let output = format!("{error} {error:#?}");
        prop_assert!(!output.contains("s3cret"), "{}", output);
    }
}

#[cfg(feature = "sqlite")]
#[tokio::test]
async fn connect_rejects_out_of_range_durations() {
    let folder = tempfile::tempdir().unwrap();
    let sqlite = format!("sqlite:{}", folder.path().join("locks.db").display());
    for url in [sqlite.as_str(), "memory:times"] {
        for invalid in ["ttl=1ms", "ttl=1000d", "op_timeout=0s"] {
            let error = lockkit::connect(&format!("{url}?{invalid}")).await.unwrap_err();
            assert!(matches!(error, lockkit::Error::Configuration(_)), "{url} {invalid}: {error}");
        }
    }
}
