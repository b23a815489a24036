//! Named locks of one configuration: what they share, and what each keeps to itself.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use conformance_tests::eventually;
use conformance_tests::servers::{
    Etcd, Framing, MariaDb, Postgres, Proxy, Redis, Toward, Zookeeper,
};
use futures_util::future::join_all;
use lockkit::config::Config;
use lockkit::migration::{Migration, Side};
use lockkit::{Credentials, DistributedLock, EventKind, LockExt, Request};
use tokio::time::timeout;

const LIMIT: Duration = Duration::from_secs(30);

type Client = Arc<dyn DistributedLock>;

/// The locks `a` and `b`, with the same URL.
fn two_locks(url: &str) -> Config {
    Config::parse(&format!("[lock.a]\nurl = '{url}'\n[lock.b]\nurl = '{url}'\n"), []).unwrap()
}

async fn connect_both(config: &Config) -> [Client; 2] {
    [config.connect("a").await.unwrap(), config.connect("b").await.unwrap()]
}

async fn cycle(lock: &Client) {
    lock.acquire(Request::new("cycle").timeout(LIMIT)).await.unwrap().release().await.unwrap();
}

/// `url` names `server`.
async fn check_sharing(url: &str, server: std::net::SocketAddr) {
    let proxy = Proxy::start_framed(server, Framing::Raw).unwrap();
    let config = two_locks(&url.replace(&server.to_string(), &proxy.address().to_string()));
    let a = config.connect("a").await.unwrap();
    cycle(&a).await;
    let opened = proxy.total();
    let mut others = Vec::new();
    for _ in 0..10 {
        others.push(config.clone().connect("b").await.unwrap());
        cycle(others.last().unwrap()).await;
    }
    // A pool can still be opening connections in the background.
    assert!(proxy.total() < opened + 10, "{url}: {opened} connections became {}", proxy.total());

    let b = others.pop().unwrap();
    let held = b.acquire(Request::new("held").ttl(LIMIT)).await.unwrap();
    for closed in others.iter().chain([&a]) {
        assert!(closed.close(LIMIT).await);
    }
    assert!(a.acquire("cycle").await.unwrap_err().is_closed());
    held.extend().await.unwrap();
    held.release().await.unwrap();
    cycle(&b).await;

    assert!(b.close(LIMIT).await);
    eventually(LIMIT, "the last client closes the connections", async || proxy.open() == 0).await;
    cycle(&config.connect("a").await.unwrap()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn names_share_connections_until_the_last_one_closes_on_redis() {
    let server = Redis::start().unwrap();
    check_sharing(&format!("redis://{}", server.address()), server.address()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn names_share_connections_until_the_last_one_closes_on_etcd() {
    let server = Etcd::start().unwrap();
    check_sharing(&format!("etcd://{}", server.address()), server.address()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn names_share_connections_until_the_last_one_closes_on_zookeeper() {
    let server = Zookeeper::start().unwrap();
    check_sharing(&format!("zk://{}", server.address()), server.address()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn names_share_connections_until_the_last_one_closes_on_postgres() {
    let server = Postgres::start().unwrap();
    check_sharing(&server.url(), server.address()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn names_share_connections_until_the_last_one_closes_on_mariadb() {
    let server = MariaDb::start().unwrap();
    check_sharing(&server.url(), server.address()).await;
}

#[tokio::test]
async fn names_share_neither_owners_nor_events() {
    let [a, b] = connect_both(&two_locks("memory:named-owners")).await;
    let mut events = [&a, &b].map(|lock| lock.core().events());
    let request = || Request::new("k").owner("one");
    let guard = a.acquire(request()).await.unwrap();
    assert!(b.try_acquire(request()).await.unwrap().is_none(), "another name re-entered the lock");
    a.core().warn("only for a");
    guard.release().await.unwrap();

    let first = events[0].recv().await.unwrap();
    assert!(matches!(first.kind, EventKind::Acquired { .. }) && first.name == Some("a".into()));
    let first = events[1].recv().await.unwrap();
    assert!(
        matches!(first.kind, EventKind::AcquireFailed { .. }) && first.name == Some("b".into())
    );
    assert!(b.core().warnings().is_empty());
}

#[tokio::test]
async fn every_name_reports_the_warnings_about_its_redis() {
    let server = Redis::builder().max_memory(100 << 20, "allkeys-lru").start().unwrap();
    for lock in connect_both(&two_locks(&format!("redis://{}", server.address()))).await {
        let warnings = lock.core().warnings();
        assert_eq!(
            warnings.iter().filter(|text| text.contains("evict")).count(),
            1,
            "{warnings:?}"
        );
    }
}

/// The renewal of such a lock is not due for minutes.
#[tokio::test(flavor = "multi_thread")]
async fn every_name_verifies_its_locks_when_a_redis_connection_ends() {
    let server = Redis::start().unwrap();
    let config = two_locks(&format!("redis://{}?ttl=20m", server.address()));
    let [a, b] = connect_both(&config).await;
    let old = config.connect("a").await.unwrap();
    let migration =
        Migration::new(old, lockkit::open("memory:named-new?ttl=20m").unwrap(), None).unwrap();
    let guards = [a.acquire("a").await, b.acquire("b").await, migration.acquire("c").await];
    // A guard can outlive its client.
    drop(b);

    server.command(&["FLUSHALL"]).unwrap();
    server.command(&["CLIENT", "KILL", "TYPE", "normal"]).unwrap();
    for guard in guards {
        timeout(LIMIT, guard.unwrap().lost()).await.expect("the loss was not detected");
    }
    assert_eq!(migration.store(Side::Old).core().name(), "a");
}

#[tokio::test]
async fn a_name_with_a_credentials_provider_has_its_own_redis_connections() {
    let server = Redis::builder().password("s3cret").start().unwrap();
    let config = two_locks(&format!("redis://{}", server.address()));
    let calls = Arc::new(AtomicU32::new(0));
    let open = |name| config.lock(name).unwrap().open().unwrap();
    let [with, without, later] = ["a", "b", "a"].map(open);
    for lock in [&with, &later] {
        let calls = Arc::clone(&calls);
        lock.core().set_credentials_provider(move || {
            calls.fetch_add(1, Ordering::Relaxed);
            async { Ok(Credentials::from_password("s3cret")) }
        });
    }

    cycle(&with).await;
    let error = without.ping().await.unwrap_err();
    assert!(matches!(error, lockkit::Error::Permission(_)), "{error}");
    let before = calls.load(Ordering::Relaxed);
    cycle(&later).await;
    assert!(calls.load(Ordering::Relaxed) > before, "the second provider was not called");
}

#[tokio::test]
async fn a_name_that_requires_failover_safety_does_not_use_an_unchecked_postgres_connection() {
    let server = Postgres::start().unwrap();
    let standby = server.standby().unwrap();
    server.wait_until_replicated(&standby).unwrap();
    let url = server.url();
    let text =
        format!("[lock.a]\nurl = '{url}'\n[lock.b]\nurl = '{url}'\nrequire = ['failover-safe']");
    let config = Config::parse(&text, []).unwrap();

    let a = config.connect("a").await.unwrap();
    let error = config.connect("b").await.unwrap_err();
    assert!(matches!(error, lockkit::Error::Unsupported(_)), "{error}");
    cycle(&a).await;
}

/// Otherwise the locks of one name could leave no connection for another.
#[tokio::test(flavor = "multi_thread")]
async fn postgres_locks_that_are_connections_have_a_pool_for_each_name() {
    let server = Postgres::start().unwrap();
    let [a, b] =
        connect_both(&two_locks(&format!("{}?strategy=advisory&pool=1", server.url()))).await;
    let _held = a.acquire("held").await.unwrap();
    cycle(&b).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn names_that_compete_for_a_redis_key_keep_their_chains_apart() {
    let server = Redis::start().unwrap();
    let proxy = Proxy::start(server.address()).unwrap();
    proxy.delay(Toward::Client, Duration::from_millis(5));
    let locks = connect_both(&two_locks(&format!("redis://{}", proxy.address()))).await;
    let is_held = AtomicBool::new(false);
    let last_fence = AtomicU64::new(0);
    let take_turns = async |lock: &Client| {
        for _ in 0..10 {
            let guard = lock.acquire(Request::new("k").timeout(LIMIT)).await.unwrap();
            assert!(!is_held.swap(true, Ordering::SeqCst), "two holders");
            let fence = guard.fence().unwrap();
            assert!(last_fence.swap(fence, Ordering::SeqCst) < fence, "a token is out of order");
            tokio::time::sleep(Duration::from_millis(1)).await;
            is_held.store(false, Ordering::SeqCst);
            guard.release().await.unwrap();
        }
    };
    join_all(locks.iter().cycle().take(12).map(take_turns)).await;
    assert!(locks.iter().all(|lock| lock.core().chained_grants() > 0), "no chain has formed");
}
