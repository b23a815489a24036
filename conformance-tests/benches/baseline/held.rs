//! Measures the memory and CPU cost of holding and renewing many locks.

use std::sync::Arc;
use std::time::{Duration, Instant};

use conformance_tests::measure::Usage;
use lockkit_core::testing::{lock_thread_tasks, watchdog_entries};
use lockkit_core::{DistributedLock, Guard, LockExt, Memory, Request, Settings};
use lockkit_sql::SqliteLock;

use crate::sqlite::Fixture;

/// Each lock is renewed every TTL/3.
const TTL: Duration = Duration::from_secs(30);

/// Increasing lock counts for SQLite. The run stops at the first count that loses a lock.
const LOCK_COUNTS: [usize; 7] = [500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000];

pub(crate) async fn run(time: Duration, dir: Option<&str>) {
    println!("held at a TTL of {TTL:?}, measured over {time:?}");
    let memory: Arc<dyn DistributedLock> = Arc::new(Memory::new());
    hold("memory", &memory, 10_000, time).await;
    for locks in LOCK_COUNTS {
        let fixture = Fixture::new(dir);
        let lock = SqliteLock::open(fixture.file(), Settings::default()).expect("invalid path");
        let lock: Arc<dyn DistributedLock> = Arc::new(lock);
        // Hold for longer than the TTL, so that only renewed locks survive.
        if hold("sqlite", &lock, locks, time.max(TTL * 4 / 3)).await > 0 {
            println!("sqlite cannot renew {locks} locks in time at this TTL");
            break;
        }
    }
}

/// Holds `locks` locks for `time`, prints the resource usage and returns the number lost.
async fn hold(name: &str, lock: &Arc<dyn DistributedLock>, locks: usize, time: Duration) -> usize {
    let before = Usage::now().expect("failed to read /proc");
    let start = Instant::now();
    let guards = acquire(lock, locks).await;
    let acquired = start.elapsed();
    let (after_acquire, start) = (Usage::now().expect("failed to read /proc"), Instant::now());
    let (tasks, entries) = (lock_thread_tasks(), watchdog_entries());
    tokio::time::sleep(time).await;
    let after = Usage::now().expect("failed to read /proc");
    let cpu_share =
        (after.processor - after_acquire.processor).as_secs_f64() / start.elapsed().as_secs_f64();
    let per_lock = after.resident.saturating_sub(before.resident) / locks as u64;
    let lost = guards.iter().filter(|guard| !guard.is_held()).count();
    println!(
        "{name:<7} {locks:>6} locks: acquired in {acquired:.1?}, {per_lock} bytes each, {:.2} % of \
         one CPU, {tasks} background tasks, {entries} watchdog entries, {lost} lost",
        cpu_share * 100.0
    );
    drop(guards);
    lock.close(Duration::from_secs(60)).await;
    lost
}

async fn acquire(lock: &Arc<dyn DistributedLock>, locks: usize) -> Vec<Guard> {
    let mut guards = Vec::with_capacity(locks);
    for n in 0..locks {
        let request = Request::new(format!("order:lock:{n}")).ttl(TTL);
        guards.push(lock.acquire(request).await.expect("acquire failed"));
    }
    guards
}
