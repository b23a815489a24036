//! What the recipes report when their work or their store fails, in simulated time.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use lockkit::testing::TestLock;
use lockkit::{Error, FillOptions, LockExt};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

const FILL_TIME: Duration = Duration::from_secs(4);

/// Lets 50 tasks miss one entry. Returns the numbers of fills and of errors.
async fn miss(lock: &TestLock, options: FillOptions, succeeds: bool) -> (u32, usize) {
    let shared = Arc::new((OnceLock::new(), AtomicU32::new(0)));
    let mut tasks = JoinSet::new();
    for _ in 0..50 {
        let lock = lock.clone();
        let shared = Arc::clone(&shared);
        tasks.spawn(async move {
            let (cache, fills) = &*shared;
            let fill = |_| async move {
                fills.fetch_add(1, Ordering::Relaxed);
                sleep(FILL_TIME).await;
                succeeds
                    .then(|| *cache.get_or_init(|| 7))
                    .ok_or(Error::permission("deliberate failure"))
            };
            lock.single_flight_with("k", options, || async { Ok(cache.get().copied()) }, fill).await
        });
    }
    let errors = tasks.join_all().await.iter().filter(|result| result.is_err()).count();
    (shared.1.load(Ordering::Relaxed), errors)
}

#[tokio::test(start_paused = true)]
async fn waiting_tasks_can_fail_together_with_the_fill() {
    let lock = TestLock::new();
    let start = Instant::now();
    let options = FillOptions::default().fail_together(true);
    assert_eq!(miss(&lock, options, false).await, (1, 50));
    assert!(start.elapsed() < FILL_TIME + Duration::from_secs(1));
    assert_eq!(miss(&lock, options, true).await, (1, 0));
    assert!(miss(&lock, FillOptions::default(), false).await.0 > 1);
}

#[tokio::test(start_paused = true)]
async fn one_task_can_fill_without_the_lock_during_an_outage() {
    let lock = TestLock::new();
    let start = Instant::now();
    lock.set_available(false);
    assert_eq!(miss(&lock, FillOptions::default().fill_if_unavailable(true), true).await, (1, 0));
    assert!(start.elapsed() < FILL_TIME + Duration::from_secs(1));
    assert_eq!(miss(&lock, FillOptions::default(), true).await, (0, 50));
}

#[tokio::test(start_paused = true)]
async fn completed_work_is_returned_with_the_loss() {
    let lock = TestLock::new();
    let completed = lock.with_outcome("k", |_| async { lock.expire("k") }).await.unwrap();
    assert_eq!(completed.unwrap_err().output, Some(true));
    let cancelled = lock.with_outcome("k", |_| async {
        lock.expire("k");
        sleep(FILL_TIME).await;
    });
    assert_eq!(cancelled.await.unwrap().unwrap_err().output, None);
}

#[tokio::test(start_paused = true)]
async fn one_client_can_be_cut_off() {
    let lock = TestLock::new();
    let guard = lock.acquire("k").await.unwrap();
    lock.set_connected(false);
    sleep(Duration::from_secs(31)).await;
    assert!(!guard.is_held() && lock.try_acquire("other").await.is_err());
    assert!(lock.another_client().try_acquire("k").await.unwrap().is_some());
    lock.set_connected(true);
    assert!(lock.acquire("other").await.is_ok());
}
