//! Lock behaviour while the store's disk is full, and recovery after space is freed.
//!
//! Each test mounts a small disk, which most containers forbid. `scripts/test.sh --full disk` runs them.

use std::time::{Duration, Instant};

use conformance_tests::servers::{
    Data, Etcd, MariaDb, Postgres, Process, Redis, SmallDisk, Zookeeper,
};
use lockkit::{DistributedLock, Error, Guard, LockExt, Request};

const TTL: Duration = Duration::from_secs(2);

/// How long a server may take to recover after space is freed.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);

/// Results of the acquires attempted while the disk was full.
#[derive(Debug, Default)]
struct Attempts {
    granted: u32,
    failed: u32,
    last_error: Option<Error>,
}

impl Attempts {
    fn assert_some_failed(&self) {
        assert!(self.failed > 0, "no acquire failed on the full disk: {self:?}");
    }
}

/// Holds a key, fills the disk and calls `force_allocation` to make the server need more space.
/// Asserts that there are never two holders, and that locking works again, with higher fencing
/// tokens, after space is freed.
fn run_with_full_disk(
    disk: &SmallDisk,
    url: &str,
    server: Option<&Process>,
    force_allocation: impl Fn(),
) -> Attempts {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let holder = lockkit::open(url).unwrap();
        let rival = lockkit::open(url).unwrap();
        let held = holder.acquire(Request::new("held").ttl(TTL)).await.unwrap();
        disk.fill().unwrap();
        force_allocation();
        let mut attempts = Attempts::default();
        let end = Instant::now() + TTL * 2;
        while Instant::now() < end {
            let request = Request::new("free").ttl(TTL).timeout(TTL / 4);
            match rival.acquire(request).await {
                Ok(guard) => {
                    attempts.granted += 1;
                    // The release may also fail for lack of space; it is retried in the background.
                    let _ = guard.release().await;
                }
                Err(error) => {
                    let retryable = matches!(error, Error::NotAcquired(_) | Error::Unavailable(_));
                    assert!(retryable, "a full disk caused a permanent error: {error}");
                    attempts.failed += 1;
                    attempts.last_error = Some(error);
                }
            }
            if let Ok(Some(_second)) = rival.try_acquire("held").await {
                assert!(!held.is_held(), "two holders");
            }
        }
        disk.clear().unwrap();
        if let Some(server) = server.filter(|server| !server.is_running().unwrap()) {
            server.start_again(Data::Kept).unwrap();
        }
        let first_fence = held.fence();
        let _ = held.release().await;
        for key in ["held", "free"] {
            let guard = acquire_with_retry(&*rival, key).await;
            assert!(guard.fence() > first_fence, "{:?} after {first_fence:?}", guard.fence());
            guard.release().await.unwrap();
        }
        attempts
    })
}

async fn acquire_with_retry(lock: &dyn DistributedLock, key: &str) -> Guard {
    let start = Instant::now();
    loop {
        match lock.acquire(Request::new(key).ttl(TTL)).await {
            Ok(guard) => return guard,
            Err(error) => assert!(
                start.elapsed() < RECOVERY_TIMEOUT,
                "failed to acquire `{key}` after freeing space: {error}"
            ),
        }
    }
}

#[test]
#[ignore = "full tier: disk"]
fn redis() {
    let Some(disk) = SmallDisk::for_test("full_disk::redis", 32).unwrap() else { return };
    let server = Redis::builder().append_only().start().unwrap();
    let url = format!("redis://{}", server.address());
    run_with_full_disk(&disk, &url, Some(server.process()), || {}).assert_some_failed();
}

#[test]
#[ignore = "full tier: disk"]
fn etcd() {
    let Some(disk) = SmallDisk::for_test("full_disk::etcd", 256).unwrap() else { return };
    let server = Etcd::start().unwrap();
    let url = format!("etcd://{}", server.address());
    run_with_full_disk(&disk, &url, Some(server.process()), || {}).assert_some_failed();
}

#[test]
#[ignore = "full tier: disk"]
fn zookeeper() {
    let Some(disk) = SmallDisk::for_test("full_disk::zookeeper", 128).unwrap() else { return };
    let server = Zookeeper::start().unwrap();
    let url = format!("zk://{}/locks", server.address());
    run_with_full_disk(&disk, &url, Some(server.process()), || {}).assert_some_failed();
}

#[test]
#[ignore = "full tier: disk"]
fn postgres() {
    let Some(disk) = SmallDisk::for_test("full_disk::postgres", 256).unwrap() else { return };
    let server = Postgres::start().unwrap();
    // The full disk stops the server, and the grace period after its restart lasts for the URL's `ttl`.
    let url = format!("{}?ttl={}s", server.url(), TTL.as_secs());
    println!(
        "{:?}",
        run_with_full_disk(&disk, &url, Some(server.process()), || {
            let _ = server.sql("SELECT pg_switch_wal()");
        })
    );
}

#[test]
#[ignore = "full tier: disk"]
fn mariadb() {
    let Some(disk) = SmallDisk::for_test("full_disk::mariadb", 512).unwrap() else { return };
    let server = MariaDb::start().unwrap();
    // MariaDB keeps working: its data files are preallocated and its redo log is circular.
    let attempts = run_with_full_disk(&disk, &server.url(), Some(server.process()), || {});
    assert!(attempts.granted > 0, "{attempts:?}");
}

#[test]
#[ignore = "full tier: disk"]
fn sqlite() {
    let Some(disk) = SmallDisk::for_test("full_disk::sqlite", 8).unwrap() else { return };
    let attempts = run_with_full_disk(&disk, "sqlite:/dev/shm/locks.db", None, || {});
    attempts.assert_some_failed();
    let last_error = attempts.last_error.map_or_default(|error| error.to_string());
    assert!(last_error.contains("disk is full"), "{last_error}");
}
