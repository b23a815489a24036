//! `SqliteLock` through the public API, within one process.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::common::*;
use conformance_tests::{is_on_time, stall_time};
use lockkit_core::{
    Deadline, DistributedLock, Error, EventKind, LockExt, LossReason, Mode, Request, Require,
    Settings, Stage, Which,
};
use lockkit_sql::{SqliteLock, SqliteOptions};
use sqlx::Executor;
use sqlx::sqlite::{SqliteConnectOptions, SqlitePoolOptions};

#[tokio::test]
async fn works_as_a_trait_object() {
    let file = TempDb::new();
    let lock: Arc<dyn DistributedLock> = Arc::new(file.lock());
    Require::cp().strictly_fenced().check(lock.core().capabilities()).unwrap();
    let guard = lock.acquire(Request::new("order:lock:1001").label("checkout-7")).await.unwrap();
    assert!(guard.is_held() && guard.fence().is_some());
    let rival = file.lock();
    assert!(rival.try_acquire("order:lock:1001").await.unwrap().is_none());
    let busy = rival
        .acquire(Request::new("order:lock:1001").timeout(Duration::from_secs(1)))
        .await
        .unwrap_err();
    assert!(busy.to_string().contains("held by `checkout-7`"), "{busy}");
    guard.release().await.unwrap();
    rival.acquire("order:lock:1001").await.unwrap().release().await.unwrap();
    assert!(lock.close(OP_TIMEOUT).await);
    assert_eq!(file.rows().await, []);
}

#[tokio::test]
async fn the_watchdog_renews_a_short_lease() {
    let file = TempDb::new();
    let lock = file.lock();
    let rival = file.lock();
    let ttl = Duration::from_millis(1500);
    let guard = lock.acquire(Request::new("k").ttl(ttl).op_timeout(ttl)).await.unwrap();
    let start = Instant::now();
    while start.elapsed() < 2 * ttl {
        assert!(rival.try_acquire("k").await.unwrap().is_none());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(guard.is_held());
    guard.release().await.unwrap();
}

#[tokio::test]
async fn a_forced_release_is_detected_at_the_next_renewal() {
    let file = TempDb::new();
    let lock = file.lock();
    let other = file.lock();
    let guard = lock.acquire(Request::new("k").ttl(Duration::from_secs(3))).await.unwrap();
    let key = guard.key().clone();
    assert!(other.force_release(&key, Which::Fence(guard.fence().unwrap())).await.unwrap());
    let start = Instant::now();
    let lost = guard.lost().await;
    assert!(matches!(lost.reason, LossReason::Gone), "{lost}");
    assert!(start.elapsed() < Duration::from_millis(1800), "{:?}", start.elapsed());
    assert!(matches!(guard.release().await, Err(Error::Lost(_))));
}

async fn timed<T>(work: impl Future<Output = T>) -> (Duration, T) {
    let start = Instant::now();
    let result = work.await;
    (start.elapsed(), result)
}

/// Checks that an acquire times out on schedule while another connection holds the database's write
/// lock, and that it does not block the caller's single-threaded runtime.
async fn assert_timeout_on_locked_database(file: &TempDb, lock: &SqliteLock) {
    lock.ping().await.unwrap();
    let mut blocker = file.raw().await;
    blocker.execute("BEGIN IMMEDIATE").await.unwrap();

    let mut contender = contend(lock, "k", Mode::Exclusive, 30_000);
    let error = contender
        .attempt(Stage::Try, Deadline::after(Duration::from_millis(200)))
        .await
        .unwrap_err();
    assert!(error.to_string().contains("has locked the database"), "{error}");

    // The first call starts the monitor that records stalls of this process.
    stall_time(Duration::ZERO);
    let longest_gap = Arc::new(AtomicU64::new(0));
    let gap = Arc::clone(&longest_gap);
    let ticker = tokio::spawn(async move {
        let mut last = Instant::now();
        loop {
            tokio::time::sleep(Duration::from_millis(5)).await;
            gap.fetch_max(last.elapsed().as_millis() as u64, Ordering::Relaxed);
            last = Instant::now();
        }
    });
    // The timeout falls into the second attempt, which would otherwise end after 3 s.
    let timeout = Duration::from_millis(2100);
    let request = Request::new("k").timeout(timeout).op_timeout(Duration::from_millis(1500));
    let acquire = timed(lock.acquire(request));
    // A plain sleep of the same length measures the scheduling delay.
    let ((took, result), (baseline, ())) =
        tokio::join!(acquire, timed(tokio::time::sleep(timeout)));
    ticker.abort();
    let error = result.unwrap_err();
    assert!(took >= timeout, "{took:?}");
    let limit = baseline.max(timeout) + Duration::from_millis(600);
    assert!(is_on_time(took, limit), "{took:?}, but a plain sleep took {baseline:?}");
    let gap = Duration::from_millis(longest_gap.load(Ordering::Relaxed));
    assert!(gap < Duration::from_secs(1) + stall_time(took), "the runtime was blocked");
    // If the backend's error is more than 50 ms late, the engine reports its own timeout instead.
    let causes = ["has locked the database", "no response within"];
    assert!(causes.iter().any(|cause| error.to_string().contains(cause)), "{error}");

    blocker.execute("ROLLBACK").await.unwrap();
    let start = Instant::now();
    lock.acquire("k").await.unwrap().release().await.unwrap();
    assert!(is_on_time(start.elapsed(), Duration::from_secs(3)), "{:?}", start.elapsed());
    assert!(lock.close(OP_TIMEOUT).await);
    assert_eq!(file.rows().await, []);
}

#[tokio::test]
async fn acquire_times_out_on_a_locked_database() {
    let file = TempDb::new();
    assert_timeout_on_locked_database(&file, &file.lock()).await;
}

/// The pool's busy timeout must not delay the lock's timeout.
#[tokio::test]
async fn a_client_from_a_pool_times_out_on_a_locked_database() {
    let file = TempDb::new();
    let options = SqliteConnectOptions::new().filename(&file.path).create_if_missing(true);
    let options = options.busy_timeout(Duration::from_secs(60));
    let pool = SqlitePoolOptions::new().connect_with(options).await.unwrap();
    let options = SqliteOptions::default();
    let lock = SqliteLock::from_pool(&pool, Settings::default(), options).unwrap();
    assert_timeout_on_locked_database(&file, &lock).await;
}

#[tokio::test]
async fn acquire_waits_for_a_briefly_locked_database() {
    let file = TempDb::new();
    let lock = file.lock();
    lock.ping().await.unwrap();
    let mut blocker = file.raw().await;
    blocker.execute("BEGIN IMMEDIATE").await.unwrap();
    let acquire = tokio::spawn(async move { lock.acquire("k").await });
    tokio::time::sleep(Duration::from_millis(700)).await; // Keep the database locked.
    blocker.execute("COMMIT").await.unwrap();
    acquire.await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test]
async fn a_single_attempt_waits_for_a_locked_database_beyond_op_timeout() {
    const OP_TIMEOUT: Duration = Duration::from_millis(200);
    let file = TempDb::new();
    let lock = file.lock();
    lock.ping().await.unwrap();
    let mut blocker = file.raw().await;
    blocker.execute("BEGIN IMMEDIATE").await.unwrap();

    let request = Request::new("k")
        .attempts(NonZeroU32::MIN)
        .op_timeout(OP_TIMEOUT)
        .timeout(OP_TIMEOUT * 100);
    let acquire = tokio::spawn(lock.acquire(request));
    tokio::time::sleep(OP_TIMEOUT * 3).await; // Keep the database locked.
    blocker.execute("COMMIT").await.unwrap();
    acquire.await.unwrap().unwrap().release().await.unwrap();
}

/// Returns a client that polls every 60 s, so a faster grant must come from a notification.
#[cfg_attr(not(target_os = "linux"), allow(dead_code))]
fn slow_polling_client(file: &TempDb) -> SqliteLock {
    let mut settings = Settings::default();
    settings.poll = (Duration::from_secs(60), Duration::from_secs(60));
    SqliteLock::open(&file.path, settings).unwrap()
}

/// Makes `lock` wait for the held key, runs `free`, and returns the delay until the grant.
#[cfg_attr(not(target_os = "linux"), allow(dead_code))]
async fn handoff_latency(
    lock: &SqliteLock,
    mode: Mode,
    free: impl Future<Output = ()>,
) -> Duration {
    let mut events = lock.core().events();
    let waiter = {
        let lock = lock.clone();
        tokio::spawn(async move {
            let request = Request::new("k").mode(mode).timeout(Duration::from_secs(20));
            let guard = lock.acquire(request).await.unwrap();
            let woken = Instant::now();
            guard.release().await.unwrap();
            woken
        })
    };
    while !matches!(events.recv().await.unwrap().kind, EventKind::Waiting) {}
    // Let the first attempt finish and the previous round's notifications drain.
    tokio::time::sleep(Duration::from_millis(30)).await;
    let freed = Instant::now();
    free.await;
    waiter.await.unwrap().saturating_duration_since(freed)
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn a_release_wakes_waiters_of_other_clients() {
    let file = TempDb::new();
    let lock = file.lock();
    let waiting = slow_polling_client(&file);
    let mut slowest = Duration::ZERO;
    for round in 0..40 {
        let mode = if round % 2 == 0 { Mode::Exclusive } else { Mode::Shared };
        let guard = lock.acquire("k").await.unwrap();
        let took = handoff_latency(&waiting, mode, async { guard.release().await.unwrap() }).await;
        slowest = slowest.max(took);
    }
    println!("slowest handoff between clients: {slowest:?}");
    assert!(is_on_time(slowest, Duration::from_secs(2)), "{slowest:?}");
}

/// The watched write-ahead log is next to the link's target, not next to the link.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn a_release_wakes_waiters_that_use_a_symlink() {
    let file = TempDb::new();
    let link = TempDb::new();
    // The target does not exist yet.
    std::os::unix::fs::symlink(&file.path, &link.path).unwrap();
    let lock = file.lock();
    let waiting = slow_polling_client(&link);
    waiting.ping().await.unwrap();
    assert!(file.path.is_file());
    for _ in 0..10 {
        let guard = lock.acquire("k").await.unwrap();
        let free = async { guard.release().await.unwrap() };
        let took = handoff_latency(&waiting, Mode::Exclusive, free).await;
        assert!(is_on_time(took, Duration::from_secs(2)), "{took:?}");
    }
}

/// With `synchronous = FULL`, a commit becomes visible some time after its write to the log.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn a_slow_commit_wakes_waiters() {
    let file = TempDb::new();
    let lock = file.lock();
    let waiting = slow_polling_client(&file);
    lock.ping().await.unwrap();
    let mut operator = file.raw().await;
    operator.execute("PRAGMA synchronous = FULL").await.unwrap();
    for _ in 0..40 {
        let mut holder = contend(&lock, "k", Mode::Exclusive, 30_000);
        try_once(&mut holder).await.unwrap();
        let free = async {
            operator.execute("DELETE FROM lockkit_claims WHERE mode = 0").await.unwrap();
        };
        let took = handoff_latency(&waiting, Mode::Exclusive, free).await;
        assert!(is_on_time(took, Duration::from_secs(4)), "{took:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_increments_are_not_lost() {
    let file = TempDb::new();
    let clients = [file.lock(), file.lock()];
    let counter = Arc::new(AtomicU64::new(0));
    let fences = Arc::new(std::sync::Mutex::new(Vec::new()));
    let tasks: Vec<_> = (0..20)
        .map(|n| {
            let lock = clients[n % 2].clone();
            let counter = Arc::clone(&counter);
            let fences = Arc::clone(&fences);
            tokio::spawn(async move {
                for _ in 0..10 {
                    let request = Request::new("k").timeout(Duration::from_secs(60));
                    let guard = lock.acquire(request).await.unwrap();
                    let seen = counter.load(Ordering::SeqCst);
                    tokio::task::yield_now().await;
                    counter.store(seen + 1, Ordering::SeqCst);
                    fences.lock().unwrap().push(guard.fence().unwrap());
                    guard.release().await.unwrap();
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    assert_eq!(counter.load(Ordering::SeqCst), 200);
    assert!(fences.lock().unwrap().is_sorted_by(|a, b| a < b));
    assert_eq!(file.rows().await, []);
}

/// The commit watcher must not reopen the database after `close`.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn a_closed_client_has_no_file_open() {
    let file = TempDb::new();
    let lock = file.lock();
    let other = file.lock();
    let guard = other.acquire("k").await.unwrap();
    let brief = Request::new("k").timeout(Duration::from_millis(100));
    assert!(lock.acquire(brief).await.unwrap_err().is_not_acquired());
    assert!(lock.close(OP_TIMEOUT).await);
    // A release after `close` must not leave a file open either.
    assert!(other.close(OP_TIMEOUT).await);
    guard.release().await.unwrap();
    file.raw().await.execute("DELETE FROM lockkit_claims WHERE mode = 0").await.unwrap();
    let open = || {
        let files = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
        let paths = files.filter_map(|file| std::fs::read_link(file.path()).ok());
        paths.filter(|path| path.starts_with(file.dir.path())).collect::<Vec<_>>()
    };
    let start = Instant::now();
    while !open().is_empty() {
        assert!(is_on_time(start.elapsed(), Duration::from_secs(5)), "{:?}", open());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    drop((lock, other));
}
