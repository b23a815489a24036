//! The leak check that follows every case.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lockkit_core::testing::{Fault, lock_thread_tasks, watchdog_entries};
use lockkit_core::{Memory, blocking};

use crate::fixture::check::{eventually, must_acquire, poll_until_free, release};
use crate::fixture::context::{Client, Test, Tracked, close};
use crate::servers::free_port;
use crate::util::parse_url;

/// How long cleanup may continue after a case: one `op_timeout` and a retry.
const CLEANUP_LIMIT: Duration = Duration::from_secs(5);

/// The resource counts of a warmed-up process that has no clients or claims.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ResourceCounts {
    tasks: usize,
    entries: usize,
    files: usize,
}

impl ResourceCounts {
    /// Warms up `client`, the background runtime and the blocking API, then waits for stable
    /// counts.
    pub(crate) async fn take(test: &Test, client: Client) -> Self {
        blocking::Lock::new(Arc::new(Memory::new()))
            .ping()
            .expect("the blocking API failed to start");
        // The first allocation opens a socket that reserves this process's ports.
        free_port().expect("failed to reserve ports");
        let key = test.key("warm-up");
        release(&must_acquire(&*client, test.request(&key)).await).await;
        assert!(close(&client).await, "the warm-up client did not close");
        drop(client);
        let mut last = Self::now();
        let mut since = Instant::now();
        while since.elapsed() < Duration::from_millis(40) {
            // Sampling more often would use as much CPU time as many cases do.
            tokio::time::sleep(Duration::from_millis(8)).await;
            let now = Self::now();
            if now != last {
                (last, since) = (now, Instant::now());
            }
        }
        last
    }

    fn now() -> Self {
        let (tasks, entries) = (lock_thread_tasks(), watchdog_entries());
        Self { tasks, entries, files: open_files().len() }
    }

    /// Closes the case's clients and checks for leaked claims, store data, tasks and files.
    ///
    /// # Panics
    /// If anything leaked.
    pub(crate) async fn assert_no_leaks(self, test: &Test) {
        let Tracked { mut keys, clients, faulty } = test.tracked(std::mem::take);
        for faulty in &faulty {
            faulty.all(&Fault::None);
            faulty.let_go();
        }
        for client in &clients {
            assert!(close(client).await, "a client's cleanup did not finish");
        }
        drop((clients, faulty));
        assert_keys_are_free(test, &mut keys).await;
        let leftovers = test.subject().leftovers(&parse_url(test.url())).await;
        assert!(leftovers.is_empty(), "left in the store:\n{}", leftovers.join("\n"));
        eventually(CLEANUP_LIMIT, &format!("background tasks return to {self:?}"), || {
            lock_thread_tasks() <= self.tasks
        })
        .await;
        eventually(CLEANUP_LIMIT, &format!("watchdog entries return to {self:?}"), || {
            watchdog_entries() <= self.entries
        })
        .await;
        let start = Instant::now();
        while Self::now().files > self.files {
            let open = open_files();
            let in_limit = start.elapsed() < CLEANUP_LIMIT;
            assert!(in_limit, "more files are open than in {self:?}:\n{}", open.join("\n"));
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

/// Returns the open files of this process, or nothing if `/proc` is unavailable.
fn open_files() -> Vec<String> {
    let Ok(entries) = std::fs::read_dir("/proc/self/fd") else { return Vec::new() };
    let name = |entry: std::fs::DirEntry| std::fs::read_link(entry.path()).ok();
    let names = entries.flatten().filter_map(name).map(|name| name.display().to_string());
    // Skip epoll, eventfd and timerfd descriptors, which runtimes create lazily.
    names.filter(|name| !name.starts_with("anon_inode:[")).collect()
}

/// The size of the random sample of keys to check. `Subject::leftovers` covers the others.
const SAMPLED_KEYS: usize = 100;

/// Asserts that a new client can acquire the keys, so that no claim or waiter blocks them.
async fn assert_keys_are_free(test: &Test, keys: &mut [String]) {
    let client = test.client().await;
    fastrand::shuffle(keys);
    for key in keys.iter().take(SAMPLED_KEYS) {
        let why = format!("a claim on `{key}` leaked");
        let (_, guard) = poll_until_free(&*client, test.request(key), CLEANUP_LIMIT, &why).await;
        release(&guard).await;
    }
    assert!(close(&client).await, "the client of the leak check did not close");
    drop::<Client>(client);
    test.tracked(|tracked| tracked.clients.clear());
}
