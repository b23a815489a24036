//! Many tasks that each contend for several of many locks.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use conformance_tests::servers::Redis;
use tokio::task::JoinSet;

use super::*;

/// GEN-23: a released lock that has a waiter stays free for at most one poll interval.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_released_lock_is_acquired_within_one_poll_interval() {
    const NAMES: usize = 100;
    const TASKS: usize = 100;
    let server = Redis::start().unwrap();
    let clients = [client(&server, ""), client(&server, "")];
    let release_times = Arc::new(Mutex::new(HashMap::<usize, Instant>::new()));
    let start = Instant::now();
    let deadline = start + ms(3_000);
    let mut tasks = JoinSet::new();
    for task in 0..TASKS {
        let lock = clients[task % 2].clone();
        let release_times = Arc::clone(&release_times);
        tasks.spawn(async move {
            let mut longest = Duration::ZERO;
            let mut grants = 0_u32;
            let mut waits = 0_u32;
            while Instant::now() < deadline {
                // Acquire in sorted order to avoid deadlocks.
                let mut names: Vec<_> = (0..3).map(|_| fastrand::usize(0..NAMES)).collect();
                names.sort_unstable();
                names.dedup();
                let mut guards = Vec::new();
                for name in names {
                    let since = Instant::now();
                    let guard =
                        must_acquire(&lock, long_lived(&format!("order:lock:{name}"))).await;
                    let now = Instant::now();
                    let released_at =
                        release_times.lock().unwrap().get(&name).copied().unwrap_or(since);
                    if released_at > since {
                        waits += 1;
                        longest = longest.max(now - released_at);
                    }
                    grants += 1;
                    guards.push((name, guard));
                }
                tokio::time::sleep(ms(fastrand::u64(0..4))).await;
                for (name, guard) in guards {
                    // Record the time first: by the time `release` returns, the next holder may
                    // have acquired and released the lock.
                    release_times.lock().unwrap().insert(name, Instant::now());
                    guard.release().await.unwrap();
                }
            }
            (longest, grants, waits)
        });
    }
    let mut longest = Duration::ZERO;
    let mut grants = 0;
    let mut waits = 0;
    while let Some(task) = tasks.join_next().await {
        let (delay, granted, waited) = task.unwrap();
        longest = longest.max(delay);
        grants += granted;
        waits += waited;
    }
    assert!(waits > 100, "{waits} waits among {grants} grants");
    let allowed = MAX_POLL + SLACK + stall_time(start.elapsed());
    assert!(is_on_time(longest, allowed), "a lock with a waiter stayed free for {longest:?}");
    for lock in &clients {
        wait_until_idle(lock).await;
    }
    wait_until_empty(&server).await;
}
