//! Passwords and certificates that are replaced, and logins that are refused, while a lock is held.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use conformance_tests::eventually;
use conformance_tests::servers::{Certificates, Redis, RedisBuilder};
use futures_util::future::join_all;
use lockkit_core::support::Mutex;
use lockkit_core::{Credentials, DistributedLock, Error, LockExt, Settings};
use lockkit_redis::{RedisLock, RedisOptions};

use crate::helpers::single_server::*;

const TTL: Duration = Duration::from_secs(4);

/// The default user stays enabled, for the sentinel's own connections.
fn server() -> RedisBuilder {
    Redis::builder().user("app on >old ~* &* +@all")
}

fn set_password(server: &Redis, user: &str, password: &str) {
    run_command(server, &["ACL", "SETUSER", user, "resetpass", &format!(">{password}")]);
}

/// Closes the connections of `user`, and checks that there were some.
fn disconnect(server: &Redis, user: &str) {
    let closed = run_command(server, &["CLIENT", "KILL", "USER", user]).number();
    assert!(closed > Some(0), "`{user}` had no connection");
}

/// Asserts that each client holds a lock for a full TTL after `rotate`.
async fn assert_survive(locks: &[RedisLock], rotate: impl AsyncFnOnce()) {
    // Connects first, so that a server that is still starting does not use up the other leases.
    for lock in locks {
        must_acquire(lock, long_lived("start")).await.release().await.unwrap();
    }
    let request = |index| long_lived(&format!("k{index}")).ttl(TTL);
    let acquires = locks.iter().enumerate().map(|(i, lock)| must_acquire(lock, request(i)));
    let guards = join_all(acquires).await;
    rotate().await;
    tokio::time::sleep(TTL).await;
    for (index, guard) in guards.into_iter().enumerate() {
        assert!(guard.is_held(), "client {index} lost its lock: {:?}", guard.loss());
        guard.release().await.unwrap();
    }
}

/// Three standalone servers, a cluster of one node, and a sentinel that monitors the first server.
struct Deployments {
    servers: [Redis; 4],
    sentinel: Redis,
}

impl Deployments {
    fn start() -> Self {
        let node = server().set("cluster-enabled", "yes").start().unwrap();
        run_command(&node, &["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
        let [a, b, c] = [(); 3].map(|()| server().start().unwrap());
        let sentinel = Redis::builder()
            .arg("--sentinel")
            .set("sentinel monitor", format!("main 127.0.0.1 {} 1", a.port()))
            .user("observer on >first &* +@all");
        Self { servers: [a, b, c, node], sentinel: sentinel.start().unwrap() }
    }

    /// One client of each topology. The last one uses Sentinel.
    fn clients(&self, params: &str, sentinel_params: &str) -> Vec<RedisLock> {
        let [a, b, c, node] = self.servers.each_ref().map(Redis::address);
        let sentinel = self.sentinel.address();
        let urls = [
            format!("redis://app@{a}?"),
            format!("redlock://app@{a},{b},{c}?"),
            format!("redis+cluster://app@{node}?"),
            format!(
                "redis+sentinel://app@{sentinel}/main?sentinel_username=observer&{sentinel_params}"
            ),
        ];
        urls.iter().map(|url| client_at(&format!("{url}&op_timeout=2s&{params}"))).collect()
    }

    fn rotate(&self) {
        for server in &self.servers {
            set_password(server, "app", "new");
            disconnect(server, "app");
        }
    }
}

/// Makes `lock` use the current value of `password`.
fn provide(lock: &RedisLock, password: &Arc<Mutex<&'static str>>) {
    let password = Arc::clone(password);
    lock.core().set_credentials_provider(move || {
        std::future::ready(Ok(Credentials::from_password(*password.lock())))
    });
}

#[tokio::test]
async fn a_held_lock_survives_the_rotation_of_password_files() {
    let deployments = Deployments::start();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("server");
    let sentinel_file = dir.path().join("sentinel");
    fs::write(&file, "old\n").unwrap();
    fs::write(&sentinel_file, "first\n").unwrap();
    let locks = deployments.clients(
        &format!("password_file={}", file.display()),
        &format!("sentinel_password_file={}", sentinel_file.display()),
    );
    assert_survive(&locks, async || {
        fs::write(&file, "new\n").unwrap();
        fs::write(&sentinel_file, "second\n").unwrap();
        deployments.rotate();
        set_password(&deployments.sentinel, "observer", "second");
        disconnect(&deployments.sentinel, "observer");
    })
    .await;
    locks
        .last()
        .unwrap()
        .administer()
        .members()
        .await
        .expect("the sentinel accepts the new password");
}

#[tokio::test]
async fn a_held_lock_survives_a_new_password_from_the_provider() {
    let deployments = Deployments::start();
    let mut locks = deployments.clients("", "sentinel_password=first");
    let url = format!("redis://app:expired@{}", deployments.servers[0].address());
    let client = redis::Client::open(url).unwrap();
    locks.push(RedisLock::from_client(&client, Settings::default(), Default::default()).unwrap());
    let password = Arc::new(Mutex::new("old"));
    locks.iter().for_each(|lock| provide(lock, &password));
    assert_survive(&locks, async || {
        *password.lock() = "new";
        deployments.rotate();
    })
    .await;
}

#[tokio::test]
async fn a_held_lock_survives_a_password_file_that_is_updated_late() {
    let server = server().start().unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "old").unwrap();
    let params = format!("username=app&op_timeout=2s&password_file={}", file.path().display());
    assert_survive(&[client(&server, &params)], async || {
        set_password(&server, "app", "new");
        disconnect(&server, "app");
        let rejected = || !run_command(&server, &["ACL", "LOG"]).members().is_empty();
        eventually(TEST_TIMEOUT, "a renewal uses the old password", rejected).await;
        fs::write(&file, "new").unwrap();
    })
    .await;
}

#[tokio::test]
async fn a_held_lock_survives_on_open_connections_if_its_password_is_revoked() {
    let deployments = Deployments::start();
    let locks = deployments.clients("password=old", "sentinel_password=first");
    assert_survive(&locks, async || {
        deployments.servers.iter().for_each(|server| set_password(server, "app", "new"));
    })
    .await;
}

#[tokio::test]
async fn a_held_lock_survives_the_connection_limit_and_new_clients_name_it() {
    let deployments = Deployments::start();
    let clients = || deployments.clients("password=old", "sentinel_password=first");
    assert_survive(&clients(), async || {
        for server in &deployments.servers {
            run_command(server, &["CONFIG", "SET", "maxclients", "1"]);
        }
        for lock in clients() {
            let text = lock.ping().await.unwrap_err().to_string();
            assert!(text.contains("`maxclients`") && !text.contains("TLS"), "{text}");
        }
    })
    .await;
}

#[tokio::test]
async fn a_subscription_uses_the_current_password() {
    let server = server().start().unwrap();
    let waiter = client(&server, "username=app");
    let password = Arc::new(Mutex::new("old"));
    provide(&waiter, &password);
    let _guard = must_acquire(&client(&server, ""), long_lived("k")).await;
    let waiting = tokio::spawn(waiter.acquire(long_lived("k")));
    let subscribed = || {
        let clients = run_command(&server, &["CLIENT", "LIST", "TYPE", "pubsub"]);
        clients.text().contains("user=app")
    };
    eventually(TEST_TIMEOUT, "the first subscription", subscribed).await;
    *password.lock() = "new";
    set_password(&server, "app", "new");
    disconnect(&server, "app");
    eventually(TEST_TIMEOUT, "the second subscription", subscribed).await;
    waiting.abort();
}

#[tokio::test]
async fn a_provider_also_applies_to_a_client_with_its_own_certificates() {
    // The `redis` crate needs a process-wide crypto provider.
    if conformance_tests::passed_in_own_process() {
        return;
    }
    let server =
        Redis::builder().tls().set("tls-auth-clients", "no").password("pw").start().unwrap();
    let root_cert = Some(fs::read(server.certificates().unwrap().authority()).unwrap());
    let tls = redis::TlsCertificates { client_tls: None, root_cert };
    let url = format!("rediss://:expired@{}", server.address());
    let client = redis::Client::build_with_tls(url, tls).unwrap();
    let lock = RedisLock::from_client(&client, Settings::default(), RedisOptions::default());
    let lock = lock.unwrap();
    provide(&lock, &Arc::new(Mutex::new("pw")));
    lock.ping().await.unwrap();
}

#[tokio::test]
async fn a_provider_that_fails_is_named() {
    let server = Redis::start().unwrap();
    let lock = client(&server, "");
    lock.core().set_credentials_provider(|| async { Err("the vault is sealed".into()) });
    let error = lock.ping().await.unwrap_err();
    assert!(matches!(error, Error::Unavailable(_)), "{error:?}");
    assert!(error.to_string().contains("provider failed: the vault is sealed"), "{error}");
}

#[tokio::test]
async fn a_held_lock_survives_the_renewal_of_the_client_certificate() {
    let server = Redis::builder().tls().start().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let old = server.certificates().unwrap();
    let new = Certificates::make(dir.path()).unwrap();
    let lock = client_at(&format!(
        "rediss://{}?op_timeout=2s&{}",
        server.address(),
        crate::tls::params(old)
    ));
    assert_survive(&[lock], async || {
        fs::copy(new.client().0, old.client().0).unwrap();
        fs::copy(new.client().1, old.client().1).unwrap();
        let authority = new.authority().display().to_string();
        run_command(&server, &["CONFIG", "SET", "tls-ca-cert-file", &authority]);
        disconnect(&server, "default");
    })
    .await;
}
