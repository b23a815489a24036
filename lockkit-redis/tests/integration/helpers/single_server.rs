//! Helpers for tests that use one server.
#![allow(unreachable_pub)]

use std::time::{Duration, Instant};

use conformance_tests::is_on_time;
use conformance_tests::servers::{Redis, Reply};
use lockkit_core::url::ConnectUrl;
use lockkit_core::{DistributedLock, Error, Guard, Key, LockExt, Request};
use lockkit_redis::RedisLock;

pub(crate) use super::time_limits::{strictly_within, within};

/// Allowance for scheduling delays on a loaded machine.
pub const SLACK: Duration = Duration::from_millis(300);

/// The default maximum poll interval of a waiter.
pub const MAX_POLL: Duration = Duration::from_millis(500);

/// The timeout for anything that a test expects to happen.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Creates a client of `server` with the given URL parameters.
pub fn client(server: &Redis, params: &str) -> RedisLock {
    client_at(&url(server, params))
}

pub fn url(server: &Redis, params: &str) -> String {
    format!("redis://{}/0?{params}", server.address())
}

pub fn client_at(url: &str) -> RedisLock {
    RedisLock::from_url(&ConnectUrl::parse(url).unwrap()).unwrap()
}

/// Builds a request whose TTL outlasts the test.
pub fn long_lived(key: &str) -> Request {
    Request::new(key).ttl(Duration::from_secs(60)).timeout(TEST_TIMEOUT)
}

/// Builds a request that is not renewed and expires after `ttl_ms`.
pub fn short_request(key: &str, ttl_ms: u64) -> Request {
    Request::new(key).ttl(Duration::from_millis(ttl_ms)).renew(false).timeout(TEST_TIMEOUT)
}

pub async fn must_acquire(lock: &RedisLock, request: Request) -> Guard {
    lock.acquire(request).await.unwrap_or_else(|e| panic!("should be granted: {e}"))
}

/// Acquires the lock without waiting. Panics if it is held.
pub async fn must_try_acquire(lock: &RedisLock, request: Request, context: &str) -> Guard {
    let result = lock
        .try_acquire(request)
        .await
        .unwrap_or_else(|e| panic!("should be free: {context}: {e}"));
    result.unwrap_or_else(|| panic!("should be free: {context}"))
}

/// Asserts that `try_acquire` reports the lock as held, without an error.
pub async fn assert_busy(lock: &RedisLock, request: Request, context: &str) {
    match lock.try_acquire(request).await {
        Ok(None) => {}
        Ok(Some(guard)) => panic!("should be busy: {context}, but {guard:?}"),
        Err(e) => panic!("should be busy: {context}, but: {e}"),
    }
}

/// Asserts that the request fails immediately with a configuration error. Returns the message.
pub async fn expect_config_error(lock: &RedisLock, request: Request, context: &str) -> String {
    let start = Instant::now();
    match lock.acquire(request).await {
        Err(Error::Configuration(failure)) => {
            assert!(
                is_on_time(start.elapsed(), Duration::from_secs(1)),
                "{context}: the error was reported late"
            );
            failure.to_string()
        }
        other => panic!("{context}: should be a configuration error, but: {other:?}"),
    }
}

/// Waits until `name` has `count` waiters, in the client's queue and the server's fair queue together.
pub async fn wait_for_waiters(lock: &RedisLock, name: &str, count: usize) {
    let key = Key::new(name).unwrap();
    let start = Instant::now();
    while lock.core().waiting() != count {
        let holder = lock.inspect(&key).await.unwrap();
        let stored = holder.and_then(|holder| holder.waiting).unwrap_or(0);
        if stored + lock.core().waiting() == count {
            return;
        }
        assert!(start.elapsed() < TEST_TIMEOUT, "`{name}` never had {count} waiters");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Runs a command on a new connection.
pub fn run_command(server: &Redis, command: &[&str]) -> Reply {
    server.command(command).unwrap()
}

/// Returns the serialized value of a key, without its TTL.
pub fn dump(server: &Redis, key: &str) -> Vec<u8> {
    let dump = run_command(server, &["DUMP", key]);
    assert!(!dump.bytes().is_empty(), "`{key}` does not exist");
    dump.bytes().to_vec()
}

pub fn exists(server: &Redis, key: &str) -> bool {
    run_command(server, &["EXISTS", key]).number() == Some(1)
}
