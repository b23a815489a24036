//! The leak check that follows every case.

use std::sync::Arc;
use std::time::Duration;

use lockkit_core::testing::{background_tasks, watchdog_entries};
use lockkit_core::{Memory, blocking};
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::faulty::Fault;
use crate::fixture::check::{must_acquire, poll_until_free, release};
use crate::fixture::context::{Client, Test, Tracked, close};
use crate::fixture::simulated::is_simulated;
use crate::fixture::timing::{stretched, unstalled};
use crate::servers::free_port;
use crate::util::parse_url;

/// How long cleanup may continue after a case: one `op_timeout` and a retry.
const CLEANUP_LIMIT: Duration = Duration::from_secs(5);

const REMEDY: &str = "the clients were closed, so the backend's `disconnect` must close their \
    connections and end their tasks";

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
                last = now;
                since = Instant::now();
            }
        }
        last
    }

    fn now() -> Self {
        let tasks = running_tasks();
        let entries = watchdog_entries();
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
            faulty.unblock();
        }
        for client in &clients {
            assert!(close(client).await, "a client's cleanup did not finish");
            let warnings = client.core().warnings();
            let decreased = warnings.iter().find(|text| text.contains("not above an earlier one"));
            assert_eq!(decreased, None, "a fencing token did not increase");
        }
        drop((clients, faulty));
        assert_keys_are_free(test, &mut keys).await;
        let leftovers = test.subject().leftovers(&parse_url(test.url())).await;
        assert!(leftovers.is_empty(), "left in the store:\n{}", leftovers.join("\n"));
        let limit = stretched(CLEANUP_LIMIT);
        let start = Instant::now();
        while let Some(leak) = self.leak() {
            assert!(
                unstalled(start.elapsed()) < limit,
                "expected within {limit:?}: {leak}\n{REMEDY}"
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Describes a count that has not returned to its value in `self`.
    fn leak(&self) -> Option<String> {
        if running_tasks() > self.tasks {
            return Some(format!("background tasks return to {self:?}"));
        }
        if watchdog_entries() > self.entries {
            return Some(format!("watchdog entries return to {self:?}"));
        }
        let open = open_files();
        (open.len() > self.files)
            .then(|| format!("no more files are open than in {self:?}:\n{}", open.join("\n")))
    }
}

/// In simulated time, the background tasks and the timers are tasks of the case's runtime.
fn running_tasks() -> usize {
    let simulated = is_simulated().then(|| Handle::current().metrics().num_alive_tasks());
    background_tasks() + simulated.unwrap_or(0)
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
    // An in-memory store ends with its last client, so this one may get lower fencing tokens.
    let client = test.untracked_client(test.url()).await;
    fastrand::shuffle(keys);
    for key in keys.iter().take(SAMPLED_KEYS) {
        let why = format!("a claim on `{key}` leaked");
        let (_, guard) =
            poll_until_free(&*client, test.request(key), stretched(CLEANUP_LIMIT), &why).await;
        release(&guard).await;
    }
    assert!(close(&client).await, "the client of the leak check did not close");
}
