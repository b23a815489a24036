//! The Redis locks that lockkit is compared with: a minimal lock (the baseline) and the `rslock`
//! and `distributed-lock` crates.

use std::time::Duration;

use async_trait::async_trait;
use distributed_lock_core::{DistributedLock as _, LockHandle as _, LockProvider as _};
use distributed_lock_redis::RedisLockProvider;
use redis::aio::MultiplexedConnection;
use redis::{Script, Value};
use rslock::LockManager;

use crate::worker::{ACQUIRE_TIMEOUT, Cycle, Locker, pause};

/// Acquires with `SET NX PX` and releases with a compare-and-delete script.
pub struct Baseline {
    connection: MultiplexedConnection,
    release: Script,
    ttl: Duration,
}

impl Baseline {
    pub async fn new(url: &str, ttl: Duration) -> Self {
        let client = redis::Client::open(url).expect("invalid URL");
        let connection =
            client.get_multiplexed_async_connection().await.expect("failed to connect");
        let release = Script::new(
            "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end \
             return 0",
        );
        Self { connection, release, ttl }
    }
}

#[async_trait]
impl Locker for Baseline {
    async fn cycle(&self, cycle: &mut Cycle) -> bool {
        let key = format!("baseline:{}", cycle.key);
        let token = lockkit::Token::new().to_string();
        let mut connection = self.connection.clone();
        loop {
            let mut set = redis::cmd("SET");
            set.arg(&key).arg(&token).arg("NX").arg("PX").arg(self.ttl.as_millis() as u64);
            let response: Value = set.query_async(&mut connection).await.expect("request failed");
            if response == Value::Okay {
                break;
            }
            pause().await;
        }
        cycle.hold(None).await;
        let mut invocation = self.release.key(&key);
        let freed: i64 =
            invocation.arg(&token).invoke_async(&mut connection).await.expect("request failed");
        freed == 1
    }
}

/// `rslock` with explicit acquire and release, as in its README. The second field is the TTL.
pub struct Rslock(LockManager, Duration);

impl Rslock {
    pub fn new(url: &str, ttl: Duration) -> Self {
        Self(LockManager::new(vec![url]), ttl)
    }
}

#[async_trait]
impl Locker for Rslock {
    async fn cycle(&self, cycle: &mut Cycle) -> bool {
        let key = format!("rslock:{}", cycle.key);
        let Ok(guard) = self.0.acquire(key.as_bytes(), self.1).await else { return false };
        cycle.hold(None).await;
        guard.release().await;
        true
    }
}

/// `rslock` with `using`, which renews the lock while a closure runs.
pub struct Using(pub Rslock);

#[async_trait]
impl Locker for Using {
    async fn cycle(&self, cycle: &mut Cycle) -> bool {
        let key = format!("using:{}", cycle.key);
        let Rslock(manager, ttl) = &self.0;
        manager.using(key.as_bytes(), *ttl, async || cycle.hold(None).await).await.is_ok()
    }
}

pub struct DistributedLockCrate(RedisLockProvider);

impl DistributedLockCrate {
    /// Scales the crate's default timings, which assume a 30 s expiry, to `ttl`.
    pub async fn new(url: &str, ttl: Duration) -> Self {
        let builder = RedisLockProvider::builder().url(url).expiry(ttl);
        let provider = builder.extension_cadence(ttl / 3).min_validity(ttl * 9 / 10).build().await;
        Self(provider.expect("failed to connect"))
    }
}

#[async_trait]
impl Locker for DistributedLockCrate {
    async fn cycle(&self, cycle: &mut Cycle) -> bool {
        let lock = self.0.create_lock(&format!("dl:{}", cycle.key));
        let Ok(handle) = lock.acquire(Some(ACQUIRE_TIMEOUT)).await else { return false };
        cycle.hold(None).await;
        handle.release().await.is_ok()
    }
}
