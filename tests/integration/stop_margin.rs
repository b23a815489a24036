//! The limit of a stop margin in URLs, migrations and on a server that shortens the TTL.

use std::time::Duration;

use lockkit::Error;

fn assert_refused<T>(result: lockkit::Result<T>, text: &str) {
    let Err(error) = result else { panic!("accepted, although it {text}") };
    assert!(matches!(error, Error::Configuration(_)), "{error:?}");
    assert!(error.to_string().contains(text), "{error}");
}

#[tokio::test]
async fn connect_names_the_ttl_that_a_margin_needs() {
    assert_refused(
        lockkit::connect("memory:?stop_margin=15s").await,
        "needs a TTL of at least 45s,",
    );
    lockkit::connect("memory:?stop_margin=15s&ttl=45s").await.unwrap();
}

#[tokio::test]
async fn a_migration_has_the_larger_margin_of_its_stores() {
    for (old, new) in [("5s", "1s"), ("1s", "5s")] {
        let url =
            format!("migrate:memory:margin-a?stop_margin={old}|memory:margin-b?stop_margin={new}");
        let lock = lockkit::connect(&url).await.unwrap();
        assert_eq!(lock.core().settings().stop_margin, Duration::from_secs(5));
        let warns = lock.core().warnings().iter().any(|warning| warning.contains("stop_margin"));
        assert_eq!(warns, old == "5s", "{url}");
    }
}

#[cfg(feature = "zk")]
#[tokio::test]
async fn a_server_that_shortens_the_ttl_limits_the_margin() {
    use conformance_tests::servers::Zookeeper;
    use lockkit::{LockExt, Request};

    let server = Zookeeper::builder().set("maxSessionTimeout", 12000).start().unwrap();
    let lock = lockkit::connect(&format!("zk://{}?ttl=60s", server.address())).await.unwrap();
    let acquire =
        |seconds| lock.acquire(Request::new("k").stop_margin(Duration::from_secs(seconds)));
    assert_refused(acquire(11).await, "needs a TTL of at least 1m 6s,");
    assert_refused(acquire(3).await, "needs a TTL of at least 18s,");
    assert_refused(acquire(3).await, "the store grants only 12s");
    let guard = acquire(2).await.expect("a refused grant was not released");
    assert!(guard.remaining() <= Duration::from_secs(6), "{:?}", guard.remaining());
    guard.release().await.unwrap();
}
