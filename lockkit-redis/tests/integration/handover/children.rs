//! Waiters in child processes, which re-execute this test binary.

use std::io::{BufRead, BufReader, Lines};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use conformance_tests::servers::Redis;
use lockkit_core::{DistributedLock, LockExt};

use crate::helpers::single_server::*;

const URL: &str = "LOCKKIT_TEST_URL";
const WAITERS: &str = "LOCKKIT_TEST_WAITERS";

/// The key that is handed over.
pub(crate) const KEY: &str = "order:lock:1001";

/// A process whose waiters each hold the key once. Killed and reaped when dropped.
pub(crate) struct Waiters {
    process: Child,
    stdout: Lines<BufReader<ChildStdout>>,
}

impl Waiters {
    /// Starts a process that spawns `count` waiters in sequence.
    pub(crate) fn start(server: &Redis, params: &str, count: usize) -> Self {
        let mut process = Command::new(std::env::current_exe().unwrap())
            .args(["handover::children::child", "--exact", "--ignored", "--nocapture"])
            .env(URL, url(server, params))
            .env(WAITERS, count.to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let stdout = BufReader::new(process.stdout.take().unwrap()).lines();
        Self { process, stdout }
    }

    pub(crate) fn wait_for_line(&mut self, text: &str) {
        let found = self.stdout.by_ref().any(|line| line.unwrap().contains(text));
        assert!(found, "the child exited before it printed `{text}`");
    }

    pub(crate) fn kill(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

impl Drop for Waiters {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The entry point of the child processes.
#[tokio::test]
#[ignore = "not applicable: entry point of a child process"]
async fn child() {
    let Ok(url) = std::env::var(URL) else { return };
    let count: usize = std::env::var(WAITERS).unwrap().parse().unwrap();
    let lock = client_at(&url);
    let mut waiters = Vec::new();
    for n in 1..=count {
        let acquire = lock.acquire(long_lived(KEY).wait_forever());
        waiters.push(tokio::spawn(async move { acquire.await.unwrap().release().await.unwrap() }));
        wait_until_queued(&lock, n).await;
    }
    println!("all queued");
    for waiter in waiters {
        waiter.await.unwrap();
    }
    println!("all finished");
    // Stay alive until the parent has read the server's counters.
    let _ = std::io::stdin().read_line(&mut String::new());
}

/// Waits until the client has `count` waiters. Fair waiters queue on the server, where the parent
/// checks them.
async fn wait_until_queued(lock: &lockkit_redis::RedisLock, count: usize) {
    let start = Instant::now();
    let is_queued = || {
        let fair = lock.core().capabilities().fair;
        fair || lock.core().waiting() == count
    };
    while !is_queued() {
        assert!(start.elapsed() < TEST_TIMEOUT, "the client never had {count} waiters");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}
