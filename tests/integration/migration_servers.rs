//! Migrations whose stores share a server, stop responding or block writes.

use std::sync::Arc;
use std::time::Duration;

use conformance_tests::faulty::{Faulty, Op};
use conformance_tests::servers::{
    Etcd, Framing, MariaDb, Postgres, Proxy, Redis, Toward, Zookeeper,
};
use lockkit::migration::{Migration, Side};
use lockkit::{DistributedLock, Error, Key, LockExt, Memory, Request};
use sqlx::{Connection as _, MySqlConnection};
use tokio::sync::Mutex;

const LIMIT: Duration = Duration::from_secs(30);

fn patient() -> Request {
    Request::new("k").timeout(LIMIT)
}

async fn fence(lock: &dyn DistributedLock) -> u64 {
    lock.with(patient(), async |guard| guard.fence().unwrap()).await.unwrap()
}

/// Checks that a client stays out of the old store from `fail` until `recover`.
async fn check_failing_new_store(url: &str, fail: impl AsyncFnOnce(), recover: impl AsyncFnOnce()) {
    let new = lockkit::open(&format!("{url}?op_timeout=15s")).unwrap();
    let alone = Memory::new();
    let old = Faulty::new(Arc::new(alone.another_client()));
    let migration = Migration::new(old.clone(), new, None).unwrap();
    migration.check().await.unwrap();
    fence(&migration).await;

    let attempts = || old.log().iter().filter(|entry| matches!(entry.op, Op::Attempt(_))).count();
    let before = attempts();
    fail().await;
    for _ in 0..3 {
        // An attempt waits for the new store until this timeout. The outage must stay shorter than the
        // TTL, or the client stops cleaning up before the proxy delivers its first attempt.
        let request = Request::new("k")
            .timeout(Duration::from_secs(1))
            .op_timeout(Duration::from_millis(200))
            .attempts(2.try_into().unwrap());
        migration.acquire(request).await.unwrap_err();
        fence(&alone).await;
    }
    assert!(attempts() - before <= 2, "{url}: the client keeps taking the key in the old store");
    recover().await;
    fence(&migration).await;
}

/// `url` has `{}` in place of the server's address.
async fn check_silent_new_store(url: &str, server: std::net::SocketAddr) {
    let proxy = Proxy::start_framed(server, Framing::Raw).unwrap();
    let proxied = url.replace("{}", &proxy.address().to_string());
    let hold = async || proxy.hold(Toward::Both);
    check_failing_new_store(&proxied, hold, async || proxy.pass(Toward::Both)).await;
}

#[tokio::test]
async fn a_client_stays_out_of_the_old_store_while_the_new_one_is_silent() {
    let redis = Redis::start().unwrap();
    check_silent_new_store("redis://{}", redis.address()).await;
    let etcd = Etcd::start().unwrap();
    check_silent_new_store("etcd://{}", etcd.address()).await;
    let zookeeper = Zookeeper::start().unwrap();
    check_silent_new_store("zk://{}", zookeeper.address()).await;
    let postgres = Postgres::start().unwrap();
    let mariadb = MariaDb::start().unwrap();
    for (url, address) in [(postgres.url(), postgres.address()), (mariadb.url(), mariadb.address())]
    {
        check_silent_new_store(&url.replace(&address.to_string(), "{}"), address).await;
    }
}

#[tokio::test]
async fn a_client_stays_out_of_the_old_store_while_the_new_one_blocks_writes() {
    let redis = Redis::start().unwrap();
    let pause = async || drop(redis.command(&["CLIENT", "PAUSE", "600000", "WRITE"]).unwrap());
    let resume = async || drop(redis.command(&["CLIENT", "UNPAUSE"]).unwrap());
    check_failing_new_store(&format!("redis://{}", redis.address()), pause, resume).await;

    let postgres = Postgres::start().unwrap();
    let wait_for = async |names| postgres.reconfigure("synchronous_standby_names", names).unwrap();
    let block = async || wait_for("absent").await;
    check_failing_new_store(&postgres.url(), block, async || wait_for("").await).await;

    let mariadb = MariaDb::start().unwrap();
    let backup = Mutex::new(MySqlConnection::connect(&mariadb.url()).await.unwrap());
    let run = async |statement: &'static str| {
        sqlx::raw_sql(statement).execute(&mut *backup.lock().await).await.unwrap();
    };
    let block = async || run("FLUSH TABLES WITH READ LOCK").await;
    check_failing_new_store(&mariadb.url(), block, async || run("UNLOCK TABLES").await).await;
}

#[tokio::test]
async fn a_redis_grows_into_a_redlock_that_includes_it() {
    let servers = [(); 3].map(|()| Redis::start().unwrap());
    let [a, b, c] = servers.each_ref().map(Redis::address);
    let old = format!("redis://{c}");
    let new = format!("redlock://{a},{b},{c}");
    let migration = Migration::open(&format!("migrate:{old}|{new}")).unwrap();
    migration.check().await.unwrap();
    let alone = [old, new].map(|url| lockkit::open(&url).unwrap());
    for _ in 0..100 {
        let guard = migration.acquire(patient()).await.unwrap();
        for client in &alone {
            assert!(!matches!(client.try_acquire("k").await, Ok(Some(_))), "two holders");
        }
        guard.release().await.unwrap();
    }
    servers[0].process().kill().unwrap();
    let error = migration.try_acquire("k").await.unwrap_err();
    assert!(error.is_retryable(), "{error}");
}

#[tokio::test]
async fn two_urls_for_the_same_locks_fail_without_the_check() {
    let redis = Redis::start().unwrap();
    let url = format!("redis://{}", redis.address());
    let migration = lockkit::open(&format!("migrate:{url}|{url}?ttl=10s")).unwrap();
    let error = migration.acquire(patient()).await.unwrap_err();
    assert!(matches!(error, Error::Configuration(_)), "{error}");
    assert!(error.to_string().contains("the same locks"), "{error}");
}

/// Migrations from the databases of one Redis into one store.
struct Databases {
    redis: Redis,
    new: String,
    /// Keeps the new store alive.
    new_client: Arc<dyn DistributedLock>,
}

impl Databases {
    fn start() -> Self {
        let new = format!("memory:databases-{}", fastrand::u64(..));
        Self { redis: Redis::start().unwrap(), new_client: lockkit::open(&new).unwrap(), new }
    }

    fn migration(&self, query: &str) -> Migration {
        Migration::open(&format!("migrate:redis://{}{query}|{}", self.redis.address(), self.new))
            .unwrap()
    }

    async fn side(&self, query: &str) -> Side {
        self.migration(query).check().await.unwrap().unwrap().store
    }

    /// The name of the new store's only watermark that starts with `prefix`.
    async fn only_watermark(&self, prefix: &str) -> Key {
        let mut names = self.new_client.administer().list_watermarks(prefix).await.unwrap();
        assert_eq!(names.len(), 1);
        names.remove(0)
    }

    /// Replaces the new store's copies with the one that 0.1.1 wrote.
    async fn keep_only_the_shared_copy(&self) {
        let store = &self.new_client;
        assert_eq!(store.administer().list_watermarks("migration@").await.unwrap(), []);
        let own = self.only_watermark("migration#").await;
        let attributed = self.only_watermark("migration=").await;

        let shared = Key::new(attributed.as_str().replace('=', "@")).unwrap();
        let record = store.administer().watermark(&own).await.unwrap();
        store.administer().raise_watermark(&shared, record).await.unwrap();
        for name in [own, attributed] {
            store.administer().remove_watermark(&name).await.unwrap();
        }
    }
}

#[tokio::test]
async fn old_stores_that_differ_in_a_parameter_cut_over_separately() {
    let stores = Databases::start();
    let offset = stores.migration("?db=1").cut_over().await.unwrap().unwrap().offset.get();
    for other in ["?db=2", ""] {
        assert!(fence(&stores.migration(other)).await < offset, "it adopted the record: {other}");
        assert_eq!(stores.side(other).await, Side::Old);
    }
    stores.redis.command(&["FLUSHALL"]).unwrap();
    assert!(fence(&stores.migration("?db=1")).await > offset);
    assert!(fence(&stores.migration("?db=2")).await < offset);
}

#[tokio::test]
async fn the_record_of_an_earlier_version_keeps_its_phase() {
    for old_store_restarts in [false, true] {
        let stores = Databases::start();
        let offset = stores.migration("?db=1").cut_over().await.unwrap().unwrap().offset.get();
        stores.keep_only_the_shared_copy().await;
        if old_store_restarts {
            stores.redis.command(&["FLUSHALL"]).unwrap();
        } else {
            assert_eq!(stores.side("?db=1").await, Side::New);
        }
        let upgraded = stores.migration("?db=1");
        assert!(fence(&upgraded).await > offset);
        let warns = upgraded.core().warnings().iter().any(|text| text.contains("migration_id"));
        assert_eq!(warns, old_store_restarts);
        assert_eq!(stores.side("?db=2").await, Side::Old);
    }
}

/// Migrations from one store to several.
struct Departures {
    old: String,
    /// Keeps the stores alive.
    clients: [Arc<dyn DistributedLock>; 3],
}

impl Departures {
    fn new() -> Self {
        let old = format!("memory:departures-{}", fastrand::u64(..));
        let clients = ["", "-a", "-b"].map(|end| lockkit::open(&format!("{old}{end}")).unwrap());
        Self { old, clients }
    }

    fn to(&self, new: &str) -> Migration {
        Migration::open(&format!("migrate:{0}|{0}-{new}", self.old)).unwrap()
    }

    /// Deletes the watermarks that start with `prefix` from one store.
    async fn lose(&self, store: usize, prefix: &str) {
        let store = &self.clients[store];
        for name in store.administer().list_watermarks(prefix).await.unwrap() {
            store.administer().remove_watermark(&name).await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_cut_over_belongs_to_its_pair_of_stores() {
    let stores = Departures::new();
    assert_eq!(stores.to("b").check().await.unwrap().unwrap().store, Side::Old);
    let offset = stores.to("a").cut_over().await.unwrap().unwrap().offset.get();

    // Either store of the pair can restore the record, with its attribution.
    for lost in [None, Some(0), Some(1)] {
        if let Some(store) = lost {
            stores.lose(store, "migration").await;
        }
        assert!(fence(&stores.to("a")).await > offset, "the pair missed its cut-over: {lost:?}");
        assert!(fence(&stores.to("b")).await < offset, "another pair followed it: {lost:?}");
    }

    let other = stores.to("b");
    for result in [other.check().await, other.cut_over().await, other.roll_back().await] {
        let error = result.unwrap_err().to_string();
        assert!(error.contains("another store") && error.contains("migration_id"), "{error}");
    }
    assert!(fence(&other).await < offset);
    assert!(other.core().warnings().iter().any(|warning| warning.contains("ignores")));
    assert!(stores.to("b?migration_id=b").cut_over().await.unwrap().is_some());
}

#[tokio::test]
async fn a_store_can_be_left_for_another_after_a_rollback() {
    let stores = Departures::new();
    stores.to("a").cut_over().await.unwrap();
    let offset = stores.to("a").roll_back().await.unwrap().unwrap().offset;

    let old = &stores.old;
    let second = Migration::open(&format!("migrate:{old}?fence_offset={offset}|{old}-b")).unwrap();
    assert!(second.cut_over().await.unwrap().unwrap().offset > offset);
}

#[tokio::test]
async fn a_record_without_an_attribution_counts_for_every_pair() {
    let stores = Departures::new();
    let offset = stores.to("a").cut_over().await.unwrap().unwrap().offset.get();
    stores.lose(0, "migration>").await;
    assert!(fence(&stores.to("b")).await > offset);
}

#[tokio::test]
async fn a_client_that_spells_its_redis_urls_differently_follows_the_cut_over() {
    let server = Redis::start().unwrap();
    let migration = |host: &str| {
        let url = format!("redis://{host}:{}", server.port());
        Migration::open(&format!("migrate:{url}/1|{url}/2")).unwrap()
    };
    let offset = migration("127.0.0.1").cut_over().await.unwrap().unwrap().offset.get();
    assert!(fence(&migration("localhost")).await > offset);
    assert_eq!(migration("localhost").check().await.unwrap().unwrap().store, Side::New);
}
