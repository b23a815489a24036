//! Interoperability with the `Lock` of redis-py, installed from PyPI.

use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use conformance_tests::is_on_time;
use conformance_tests::servers::Redis;
use lockkit_core::{
    Attempt, Claim, Deadline, DistributedLock, Key, LockExt, Mode, Released, Renewal, Stage, Token,
    Which,
};
use tokio::process::Command;
use tokio::sync::Mutex;

use super::peer::{Peer, run};
use crate::helpers::single_server::*;

const NAME: &str = "order:lock:1001";

/// A virtual environment with redis-py. It is deleted when the last test that uses it ends.
struct Python(tempfile::TempDir);

impl Python {
    async fn with_redis() -> Arc<Self> {
        static CACHE: Mutex<Weak<Python>> = Mutex::const_new(Weak::new());
        let mut cached = CACHE.lock().await;
        if let Some(python) = cached.upgrade() {
            return python;
        }
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().to_str().unwrap();
        run(Command::new("python3").args(["-m", "venv", path])).await;
        let python = Arc::new(Self(directory));
        let install = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "redis"];
        run(Command::new(python.path()).args(install)).await;
        *cached = Arc::downgrade(&python);
        python
    }

    fn path(&self) -> PathBuf {
        self.0.path().join("bin/python")
    }
}

/// The interval between the attempts of a redis-py lock.
const REDIS_PY_POLL: Duration = Duration::from_millis(100);

/// Starts a server, a lockkit client without a prefix, and a redis-py peer for [`NAME`].
async fn setup(params: &str) -> (Redis, lockkit_redis::RedisLock, Peer, Arc<Python>) {
    let server = Redis::start().unwrap();
    let lock = client(&server, &format!("prefix=&{params}"));
    let python = Python::with_redis().await;
    let args = ["-c", include_str!("peer.py"), &server.port().to_string(), NAME];
    let peer = Peer::start(Command::new(python.path()).args(args)).await;
    (server, lock, peer, python)
}

#[tokio::test]
#[ignore = "full tier: interop"]
async fn redis_py_waits_for_a_lockkit_holder() {
    for params in ["", "fair=true", "layout=hash"] {
        let (server, lock, mut peer, _python) = setup(params).await;
        let guard = must_acquire(&lock, long_lived(NAME)).await;
        assert_eq!(peer.call("acquire 30 0").await, "refused", "{params}");
        peer.send("acquire 30 10").await;
        let early = peer.try_read_line(REDIS_PY_POLL * 3).await;
        assert!(early.is_none(), "{params}: redis-py acquired a held lock: {early:?}");
        guard.release().await.unwrap();
        assert_eq!(peer.read_line(REDIS_PY_POLL + SLACK).await, "granted", "{params}");
        assert_busy(&lock, long_lived(NAME), "redis-py holds it").await;
        assert_eq!(peer.call("release").await, "released");
        must_try_acquire(&lock, long_lived(NAME), "redis-py released")
            .await
            .release()
            .await
            .unwrap();
        assert!(!exists(&server, NAME));
    }
}

#[tokio::test]
#[ignore = "full tier: interop"]
async fn lockkit_waits_for_a_redis_py_holder() {
    for params in ["", "fair=true", "layout=hash", "stored_reentrancy=true"] {
        let (_server, lock, mut peer, _python) = setup(params).await;
        // This lock has no TTL and redis-py publishes nothing, so only polling detects the release.
        assert_eq!(peer.call("acquire never 0").await, "granted");
        assert_busy(&lock, long_lived(NAME), "redis-py holds it").await;
        assert_busy(&lock, long_lived(NAME).owner("me"), "redis-py holds it").await;
        assert_busy(&lock, long_lived(NAME).shared(), "redis-py holds it").await;
        let acquire = lock.acquire(long_lived(NAME));
        let waiter = tokio::spawn(acquire);
        wait_for_waiters(&lock, NAME, 1).await;
        assert_eq!(peer.call("owned").await, "owned", "{params}");
        assert_eq!(
            peer.call("release").await,
            "released",
            "{params}: the waiter modified the lock"
        );
        let guard = within(MAX_POLL + SLACK, "the waiter acquires by polling", waiter)
            .await
            .unwrap()
            .unwrap();
        assert_eq!(peer.call("acquire 30 0").await, "refused", "{params}: lockkit holds the lock");
        guard.release().await.unwrap();
    }
}

#[tokio::test]
#[ignore = "full tier: interop"]
async fn a_late_release_never_frees_the_other_librarys_lock() {
    let (server, lock, mut peer, _python) = setup("").await;
    // The lockkit claim expires, then redis-py acquires.
    let first = must_acquire(&lock, short_request(NAME, 200)).await;
    peer.send("acquire 30 10").await;
    let response = peer.read_line(Duration::from_millis(200) + REDIS_PY_POLL + SLACK).await;
    assert_eq!(response, "granted", "after the lockkit claim expired");
    assert!(first.release().await.unwrap_err().is_lost());
    drop(first);
    assert_eq!(peer.call("owned").await, "owned", "a late release deleted the redis-py lock");
    assert_busy(&lock, long_lived(NAME), "redis-py holds it").await;
    assert_eq!(peer.call("release").await, "released");

    // Repeat with the backend directly, because the engine does not renew or release an expired
    // claim on the caller's request.
    let claim = Claim::new(Key::new(NAME).unwrap(), Mode::Exclusive, Duration::from_millis(200));
    let mut late = lock.contend(claim);
    let granted = late.attempt(Stage::Try, Deadline::after(TEST_TIMEOUT)).await.unwrap();
    assert!(matches!(granted, Attempt::Granted { .. }), "{granted:?}");
    assert_eq!(peer.call("acquire 30 10").await, "granted", "after the lockkit claim expired");
    assert!(matches!(late.renew(Deadline::after(TEST_TIMEOUT)).await.unwrap(), Renewal::Gone));
    assert_eq!(late.release(Deadline::after(TEST_TIMEOUT)).await.unwrap(), Released::NotFound);
    assert_eq!(peer.call("owned").await, "owned", "a late release deleted the redis-py lock");
    assert_eq!(peer.call("release").await, "released");

    // The redis-py lock expires, then lockkit acquires.
    assert_eq!(peer.call("acquire 0.2 0").await, "granted");
    let start = Instant::now();
    let second = must_acquire(&lock, long_lived(NAME)).await;
    let took = start.elapsed();
    assert!(is_on_time(took, Duration::from_millis(200) + SLACK), "acquired after {took:?}");
    let before = dump(&server, NAME);
    assert_eq!(peer.call("extend 60").await, "LockNotOwnedError");
    assert_eq!(peer.call("release").await, "LockNotOwnedError");
    assert_eq!(dump(&server, NAME), before, "a late redis-py call modified the lockkit claim");
    assert!(second.is_held());
    second.release().await.unwrap();
}

#[tokio::test]
#[ignore = "full tier: interop"]
async fn a_killed_redis_py_frees_the_key_within_its_ttl() {
    let (_server, lock, mut peer, _python) = setup("").await;
    assert_eq!(peer.call("acquire 1 0").await, "granted");
    let start = Instant::now();
    peer.process.kill().await.unwrap();
    let guard = must_acquire(&lock, long_lived(NAME)).await;
    let took = start.elapsed();
    assert!(is_on_time(took, Duration::from_secs(1) + SLACK), "it took {took:?}");
    guard.release().await.unwrap();
}

#[tokio::test]
#[ignore = "full tier: interop"]
async fn a_redis_py_lock_can_be_inspected_and_force_released() {
    let (_server, lock, mut peer, _python) = setup("").await;
    let key = Key::new(NAME).unwrap();
    assert_eq!(peer.call("acquire 30 0").await, "granted");
    let holder = lock.inspect(&key).await.unwrap().expect("the lock is held");
    assert_eq!((holder.mode, holder.holders), (Mode::Exclusive, 1));
    assert_eq!((holder.token, holder.fence, holder.label), (None, None, None));
    let left = holder.expires_in.expect("it has a TTL");
    assert!(left <= Duration::from_secs(30) && left > Duration::from_secs(20), "{left:?}");

    for which in [Which::Token(Token::new()), Which::Fence(0), Which::Fence(1)] {
        assert!(!lock.force_release(&key, which).await.unwrap(), "{which:?} hit a foreign lock");
        assert_eq!(peer.call("owned").await, "owned", "{which:?}");
    }
    let waiter = tokio::spawn(lock.acquire(long_lived(NAME)));
    wait_for_waiters(&lock, NAME, 1).await;
    assert!(lock.force_release(&key, Which::Whoever).await.unwrap());
    let guard = within(SLACK, "the waiter is notified", waiter).await.unwrap().unwrap();
    assert_eq!(peer.call("release").await, "LockNotOwnedError");
    assert!(!lock.force_release(&key, Which::Token(Token::new())).await.unwrap());
    assert!(guard.is_held());
    guard.release().await.unwrap();
}
