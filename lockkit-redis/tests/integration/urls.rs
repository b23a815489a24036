//! URLs that were written for other clients, and the errors for common mistakes.

use conformance_tests::eventually;
use conformance_tests::servers::Redis;
use lockkit_core::{DistributedLock, Error, LockExt, Settings};
use lockkit_redis::{RedisLock, RedisOptions};

use crate::helpers::single_server::*;

fn socket(server: &Redis) -> String {
    run_command(server, &["CONFIG", "GET", "unixsocket"]).texts().pop().unwrap()
}

fn from_client(url: &str) -> RedisLock {
    let client = redis::Client::open(url).unwrap();
    RedisLock::from_client(&client, Settings::default(), RedisOptions::default()).unwrap()
}

#[tokio::test]
async fn every_spelling_of_a_server_selects_the_same_locks() {
    let server = Redis::builder().password("pw").user("app on >p@:w ~* &* +@all").start().unwrap();
    let host = server.address();
    let socket = socket(&server);
    let holder = client_at(&format!("redis://:pw@{host}/2"));
    let _guard = must_acquire(&holder, long_lived("k")).await;
    for url in [
        format!("valkey://default:pw@{host}/2/?protocol=resp3"),
        format!("redis://app:p@:w@{host}/2"),
        format!("redis+unix://{socket}?db=2&pass=pw"),
        format!("valkey+unix://localhost{socket}?db=2&user=app&pass=p@:w"),
        format!("unix:{socket}?db=2&pass=pw&protocol=3"),
    ] {
        assert_busy(&client_at(&url), long_lived("k"), &url).await;
        assert_busy(&from_client(&url), long_lived("k"), &url).await;
    }
    for url in [
        format!("unix://:pw@{socket}?db=2&socket_timeout=0.5"),
        format!("redis://:pw@{host}?database=2&clientName=app&family=0&pool_size=5"),
    ] {
        assert_busy(&client_at(&url), long_lived("k"), &url).await;
    }
}

#[tokio::test]
async fn a_unix_socket_carries_subscriptions_and_is_reopened() {
    let server = Redis::start().unwrap();
    let [holder, waiter] = [(); 2].map(|()| client_at(&format!("unix://{}", socket(&server))));
    let guard = must_acquire(&holder, long_lived("k")).await;
    let waiting =
        tokio::spawn(async move { must_acquire(&waiter, long_lived("k")).await.release().await });
    let subscribed = || !run_command(&server, &["PUBSUB", "CHANNELS"]).members().is_empty();
    eventually(TEST_TIMEOUT, "the waiter subscribes", subscribed).await;
    guard.release().await.unwrap();
    waiting.await.unwrap().unwrap();

    run_command(&server, &["CLIENT", "KILL", "TYPE", "normal"]);
    must_try_acquire(&holder, long_lived("k"), "reconnected").await.release().await.unwrap();
}

#[tokio::test]
async fn a_user_without_a_password_connects_with_a_warning() {
    let server = Redis::start().unwrap();
    let lock = client_at(&format!("redis://hunter2@{}", server.address()));
    lock.ping().await.unwrap();
    let warnings = lock.core().warnings().concat();
    assert!(warnings.contains("default user") && !warnings.contains("hunter2"), "{warnings}");
}

#[tokio::test]
async fn a_missing_or_misplaced_password_is_named() {
    let server = Redis::builder().password("hunter2").start().unwrap();
    for rest in ["/0", "/2"].map(|database| format!("{}{database}", server.address())) {
        let error = client_at(&format!("redis://{rest}")).ping().await.unwrap_err();
        assert!(matches!(error, Error::Permission(_)), "{rest}: {error}");
        assert!(error.to_string().contains("requires a password"), "{rest}: {error}");

        let error = client_at(&format!("redis://hunter2@{rest}")).ping().await.unwrap_err();
        assert!(matches!(error, Error::Configuration(_)), "{rest}: {error}");
        let output = format!("{error} {error:#?}");
        assert!(
            output.contains("redis://:password@host") && !output.contains("hunter2"),
            "{output}"
        );
    }
    assert!(run_command(&server, &["ACL", "LOG"]).members().is_empty(), "the password was logged");
}

/// The server disconnects a client that sends a long command before it has authenticated.
#[tokio::test]
async fn a_missing_password_is_named_whichever_request_comes_first() {
    let server = Redis::builder().password("hunter2").start().unwrap();
    let url = format!("redis://{}", server.address());
    for lock in [client_at(&url), client_at(&format!("{url}?protocol=resp3")), from_client(&url)] {
        let error = lock.try_acquire(long_lived("k").shared()).await.unwrap_err();
        assert!(matches!(error, Error::Permission(_)), "{error}");
        assert!(error.to_string().contains("requires a password"), "{error}");
    }
}
